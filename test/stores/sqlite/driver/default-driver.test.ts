// Without the `Database` option, the SQLite store uses Node's built-in driver, or else an installed one. Each test runs
// the built library in a child process, inside a temporary project.
import { spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { buildSync } from 'esbuild'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { expectClientsInstalled, NEWER_NODE_PATH } from '../drivers.js'

const repositoryPath = (path: string) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url))

/** A script that opens records and a store without the `Database` option, and prints `granted` if that works. */
const makeScript = (build = 'dist') => `
  const { sqliteStore, sqliteRecords } = require(${JSON.stringify(repositoryPath(`${build}/stores/sqlite/index.js`))})
  sqliteRecords({ path: 'records.db' }).close()
  const store = sqliteStore({ path: 'leases.db' })
  store.acquire({ key: 'k', claim: 'c', holder: 'h', ttlMs: 1_000 }).then(({ is }) => console.log(is)).then(() => store.close())
`

/** Creates a temporary folder whose node_modules has links to these packages of the repository. */
function createProject(...packages: string[]): string {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-own-driver-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  for (const name of packages) {
    const link = join(folder, 'node_modules', name)
    mkdirSync(dirname(link), { recursive: true })
    symlinkSync(repositoryPath(`node_modules/${name}`), link, 'junction')
  }
  return folder
}

/** Returns the full path of the new file. */
function writeProjectFile(folder: string, path: string, text: string): string {
  mkdirSync(dirname(join(folder, path)), { recursive: true })
  writeFileSync(join(folder, path), text)
  return join(folder, path)
}

const runNode = (cwd: string, ...args: string[]) => spawnSync(NEWER_NODE_PATH, args, { cwd, encoding: 'utf8' })
const runNodeWithoutSqlite = (cwd: string, ...args: string[]) => runNode(cwd, '--no-experimental-sqlite', ...args)

beforeAll(expectClientsInstalled)

it('node:sqlite is used if Node has it, and without any driver the error names a package to install', () => {
  expect(runNode(createProject(), '-e', makeScript()).stdout).toBe('granted\n')

  expect(runNodeWithoutSqlite(createProject(), '-e', makeScript()).stderr).toMatch(
    /no built-in SQLite .* run npm install @photostructure\/sqlite/,
  )
})

it.each([
  ['dist', '@photostructure/sqlite'],
  ['dist/commonjs', 'libsql'],
])('the build in %s finds %s beside a script that is started through a symlink in another folder', (build, driver) => {
  const linkFolder = createProject()
  symlinkSync(writeProjectFile(createProject(driver), 'job.cjs', makeScript(build)), join(linkFolder, 'job'))

  expect(runNodeWithoutSqlite(linkFolder, 'job').stdout).toBe('granted\n')
})

it('a script that has no driver beside it finds one in the working directory', () => {
  expect(
    runNodeWithoutSqlite(createProject('libsql'), writeProjectFile(createProject(), 'tool.cjs', makeScript())).stdout,
  ).toBe('granted\n')
})

it('a driver that cannot be loaded is named in the error, unless another driver works', () => {
  const withoutFallback = createProject()
  const withFallback = createProject('libsql')
  for (const folder of [withoutFallback, withFallback])
    writeProjectFile(
      folder,
      'node_modules/@photostructure/sqlite/index.js',
      "throw new Error('built for another Node')",
    )

  expect(runNodeWithoutSqlite(withoutFallback, '-e', makeScript()).stderr).toContain(
    'reinstall @photostructure/sqlite, which cannot be loaded (built for another Node)',
  )
  expect(runNodeWithoutSqlite(withFallback, '-e', makeScript()).stdout).toBe('granted\n')
})

it.each(['data/leases.db', 'link.db'])("libsql opens the symlinked path %s under Node's permission model", (path) => {
  const folder = createProject()
  const target = createProject()
  symlinkSync(target, join(folder, 'data'))
  symlinkSync(writeProjectFile(target, 'leases.db', ''), join(folder, 'link.db'))

  // Node may not read the target of the links, so the store cannot resolve them.
  const readablePaths = [folder, repositoryPath(''), realpathSync(repositoryPath('node_modules'))]
  const flags = [
    '--permission',
    '--allow-addons',
    ...readablePaths.map((readablePath) => `--allow-fs-read=${readablePath}`),
  ]
  const script = `
    const { sqliteStore } = require(${JSON.stringify(repositoryPath('dist/stores/sqlite/index.js'))})
    const Database = require(${JSON.stringify(repositoryPath('node_modules/libsql'))})
    sqliteStore({ path: '${path}', Database }).inspect('k').then(console.log)
  `

  const { stdout, stderr } = runNode(folder, ...flags, '-e', script)

  expect(stdout, stderr).toBe('null\n')
})

it('esbuild bundles no driver, and the bundle finds the installed driver at run time', () => {
  const folder = createProject('libsql')

  const { warnings, metafile } = buildSync({
    entryPoints: [writeProjectFile(folder, 'job.cjs', makeScript())],
    outfile: join(folder, 'bundle.cjs'),
    bundle: true,
    platform: 'node',
    metafile: true,
    logOverride: { 'ignored-bare-import': 'silent' }, // esbuild's default for a package in node_modules
  })

  expect(warnings).toEqual([])
  expect(Object.keys(metafile.inputs).filter((path) => path.includes('node_modules'))).toEqual([])
  expect(runNodeWithoutSqlite(folder, 'bundle.cjs').stdout).toBe('granted\n')
})
