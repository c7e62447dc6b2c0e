// Without the option `Database`, the SQLite store uses the driver of Node itself, or else one that is installed.
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { buildSync } from 'esbuild'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { expectClientsInstalled, NEWER_NODE_PATH } from '../drivers.js'

const inRepository = (path: string) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url))

const program = (build = 'dist') => `
  const { sqliteStore, sqliteRecords } = require(${JSON.stringify(inRepository(`${build}/stores/sqlite/index.js`))})
  sqliteRecords({ path: 'records.db' }).close()
  const store = sqliteStore({ path: 'leases.db' })
  store.acquire({ key: 'k', claim: 'c', holder: 'h', ttlMs: 1_000 }).then(({ is }) => console.log(is)).then(() => store.close())
`

/** A folder with these packages of the repository installed. */
function project(...packages: string[]): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-own-driver-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  for (const name of packages) {
    const link = join(folder, 'node_modules', name)
    mkdirSync(dirname(link), { recursive: true })
    symlinkSync(inRepository(`node_modules/${name}`), link, 'junction')
  }
  return folder
}

function write(folder: string, path: string, text: string): string {
  mkdirSync(dirname(join(folder, path)), { recursive: true })
  writeFileSync(join(folder, path), text)
  return join(folder, path)
}

const BROKEN = ['node_modules/@photostructure/sqlite/index.js', "throw new Error('built for another Node')"] as const

const run = (cwd: string, ...args: string[]) => spawnSync(NEWER_NODE_PATH, args, { cwd, encoding: 'utf8' })
const withoutSqlite = (cwd: string, ...args: string[]) => run(cwd, '--no-experimental-sqlite', ...args)

beforeAll(expectClientsInstalled)

it('a newer Node needs no driver, and a Node without one says which one to install', () => {
  expect(run(project(), '-e', program()).stdout).toBe('granted\n')
  expect(withoutSqlite(project(), '-e', program()).stderr).toMatch(
    /no built-in SQLite .* run npm install @photostructure\/sqlite/,
  )
})

it.each([
  ['dist', '@photostructure/sqlite'],
  ['dist/commonjs', 'libsql'],
])('the build in %s finds %s beside a script that is started through a link in another folder', (build, driver) => {
  const elsewhere = project()
  symlinkSync(write(project(driver), 'job.cjs', program(build)), join(elsewhere, 'job'))
  expect(withoutSqlite(elsewhere, 'job').stdout).toBe('granted\n')
})

it('a script that has no driver beside it finds one in the working directory', () => {
  expect(withoutSqlite(project('libsql'), write(project(), 'tool.cjs', program())).stdout).toBe('granted\n')
})

it('a driver that cannot be loaded is named, unless another one works', () => {
  const [alone, withOther] = [project(), project('libsql')]
  for (const folder of [alone, withOther]) write(folder, ...BROKEN)
  expect(withoutSqlite(alone, '-e', program()).stderr).toContain(
    'reinstall @photostructure/sqlite, which cannot be loaded (built for another Node)',
  )
  expect(withoutSqlite(withOther, '-e', program()).stdout).toBe('granted\n')
})

it.each(['data/leases.db', 'link.db'])("libsql opens the linked path %s under Node's permission model", (path) => {
  const [folder, target] = [project(), project()]
  symlinkSync(target, join(folder, 'data'))
  symlinkSync(write(target, 'leases.db', ''), join(folder, 'link.db'))
  const readable = [folder, inRepository(''), realpathSync(inRepository('node_modules'))]
  const flags = ['--permission', '--allow-addons', ...readable.map((one) => `--allow-fs-read=${one}`)]
  const opening = `
    const { sqliteStore } = require(${JSON.stringify(inRepository('dist/stores/sqlite/index.js'))})
    const Database = require(${JSON.stringify(inRepository('node_modules/libsql'))})
    sqliteStore({ path: '${path}', Database }).inspect('k').then(console.log)
  `
  const { stdout, stderr } = run(folder, ...flags, '-e', opening)
  expect(stdout, stderr).toBe('null\n')
})

it('a bundler leaves the drivers out, and the bundle finds the installed one', () => {
  const folder = project('libsql')
  const { warnings, metafile } = buildSync({
    entryPoints: [write(folder, 'job.cjs', program())],
    outfile: join(folder, 'bundle.cjs'),
    bundle: true,
    platform: 'node',
    metafile: true,
    logOverride: { 'ignored-bare-import': 'silent' }, // Its default for a package in node_modules.
  })
  expect(warnings).toEqual([])
  expect(Object.keys(metafile.inputs).filter((path) => path.includes('node_modules'))).toEqual([])
  expect(withoutSqlite(folder, 'bundle.cjs').stdout).toBe('granted\n')
})
