// Where the command finds database clients: in real folders, as package managers lay them out.
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { describe, expect, it } from 'vitest'
import { importClient } from '../../src/cli/clients.js'
import { freePort } from '../servers/ports.js'
import { waitUntil } from '../servers/waiting.js'
import { createWorkspace, preload, type Workspace } from './harness.js'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

/** Writes a file, and the folders above it. */
function write(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, text)
}

/** Installs a package that exports only its own label. */
function install(at: Workspace, folder: string, name: string, manifest: object, file = 'index.js'): void {
  write(at.file(`${folder}/node_modules/${name}/package.json`), JSON.stringify({ name, ...manifest }))
  const text = file.endsWith('.cjs') ? `exports.from = '${folder}'` : `export const from = '${folder}'`
  write(at.file(`${folder}/node_modules/${name}/${file}`), text)
}

describe('a client', () => {
  const search = async (at: Workspace, ...names: ('pg' | 'postgres')[]) => {
    const places = ['project/package.json', 'beside/cli.js'].map((file) => pathToFileURL(at.file(file)).href)
    const { name, module } = await importClient('a postgres: URL', names, places)
    return `${name} of ${(module as unknown as { from: string }).from}`
  }

  it('comes from the project rather than from beside the command, whichever of several it is', async () => {
    const at = createWorkspace()
    install(at, 'beside', 'pg', { type: 'module', main: 'index.js' })
    expect(await search(at, 'pg', 'postgres')).toBe('pg of beside')
    install(at, 'project', 'postgres', { main: 'index.cjs' }, 'index.cjs')
    expect(await search(at, 'pg', 'postgres')).toBe('postgres of project')
  })

  it.each([
    ['a file for `import` alone', { exports: { import: './a.mjs' } }],
    [
      'nested conditions',
      { exports: { '.': { browser: './no.js', node: { types: './no.d.ts', import: './a.mjs' } } } },
    ],
    ['one file', { exports: './a.mjs' }],
  ])('is found when its package exports %s', async (_, manifest) => {
    const at = createWorkspace()
    install(at, 'project', 'pg', manifest, 'a.mjs')
    expect(await search(at, 'pg')).toBe('pg of project')
  })

  it('that exports nothing for Node is skipped', async () => {
    const at = createWorkspace()
    install(at, 'project', 'pg', { exports: { browser: './a.mjs' } }, 'a.mjs')
    install(at, 'beside', 'pg', { type: 'module', main: 'index.js' })
    expect(await search(at, 'pg')).toBe('pg of beside')
  })

  it('is not confused with a project of the same name', async () => {
    const at = createWorkspace()
    write(at.file('project/package.json'), JSON.stringify({ name: 'pg', exports: { import: './a.mjs' } }))
    install(at, 'beside', 'pg', { type: 'module', main: 'index.js' })
    expect(await search(at, 'pg')).toBe('pg of beside')
  })

  it('that cannot be loaded is skipped, and is named if there is no other', async () => {
    const at = createWorkspace()
    install(at, 'project', 'pg', { type: 'module', main: 'index.js' })
    write(at.file('project/node_modules/pg/index.js'), `throw new Error('compiled for another Node\\nmore')`)
    await expect(search(at, 'pg', 'postgres')).rejects.toMatchObject({
      exitCode: 69,
      message: 'a postgres: URL needs pg, which cannot be loaded: compiled for another Node; reinstall it',
    })
    install(at, 'beside', 'postgres', { type: 'module', main: 'index.js' })
    expect(await search(at, 'pg', 'postgres')).toBe('postgres of beside')
  })

  it('that is missing is named with the command that installs it', async () => {
    await expect(search(createWorkspace(), 'pg', 'postgres')).rejects.toMatchObject({
      exitCode: 69,
      message:
        'a postgres: URL needs the package pg or postgres, which is not installed: run npm install pg (with --global if holdfast is installed globally)',
    })
  })
})

/** Copies the built command and its two dependencies away from the clients of this repository. */
function installHoldfast(folder: string): void {
  const filter = (path: string) => !/\.(d\.ts|map|tsbuildinfo)$/.test(path)
  cpSync(join(ROOT, 'dist'), join(folder, 'holdfast/dist'), { recursive: true, filter })
  cpSync(join(ROOT, 'package.json'), join(folder, 'holdfast/package.json'))
  for (const name of ['commander', 'croner'])
    cpSync(join(ROOT, 'node_modules', name), join(folder, name), { recursive: true })
}

describe('the installed command', () => {
  /** Runs `ls` against a closed port. A connection error shows that a client was found. */
  async function look(at: Workspace, script: string): Promise<string> {
    const url = `postgres://127.0.0.1:${await freePort()}/x`
    const { code, stderr } = await at.spawn(process.execPath, [at.file(script), 'ls', '--store', url]).exited
    expect(code).toBe(69)
    return /check the host and port, and that/.test(stderr) ? 'found' : stderr
  }
  const link = (at: Workspace, from: string, to: string) => {
    mkdirSync(dirname(at.file(from)), { recursive: true })
    symlinkSync(to.startsWith('/') ? to : at.file(to), at.file(from))
  }

  it('of holdfast alone uses the clients of the project, and says what to install when it has none', async () => {
    const at = createWorkspace()
    installHoldfast(at.file('node_modules'))
    const main = 'node_modules/holdfast/dist/cli/main.js'
    expect(await look(at, main)).toMatch(
      /^holdfast: a postgres: URL needs the package pg or postgres, which is not installed: run npm install pg .*\n$/,
    )
    link(at, 'node_modules/postgres', join(ROOT, 'node_modules/postgres'))
    expect(await look(at, main)).toBe('found')
  })

  it('of @holdfast/cli finds the clients beside it in the layout of pnpm, where holdfast does not see them', async () => {
    const at = createWorkspace()
    installHoldfast(at.file('.pnpm/holdfast/node_modules'))
    const own = '.pnpm/@holdfast+cli/node_modules'
    cpSync(join(ROOT, 'packages/cli'), at.file(`${own}/@holdfast/cli`), { recursive: true })
    link(at, `${own}/holdfast`, '.pnpm/holdfast/node_modules/holdfast')
    link(at, `${own}/pg`, join(ROOT, 'node_modules/pg'))
    link(at, 'node_modules/@holdfast/cli', `${own}/@holdfast/cli`)
    expect(await look(at, '.pnpm/holdfast/node_modules/holdfast/dist/cli/main.js')).toContain('npm install pg')
    const { bin } = JSON.parse(readFileSync(join(ROOT, 'packages/cli/package.json'), 'utf8')) as {
      bin: { holdfast: string }
    }
    expect(await look(at, `node_modules/@holdfast/cli/${bin.holdfast}`)).toBe('found')
  })

  it('of @holdfast/cli shares its SQLite driver with the processes of ui --demo, if Node has none', async () => {
    const at = createWorkspace()
    installHoldfast(at.file('global/node_modules'))
    const own = 'global/node_modules/@holdfast/cli'
    cpSync(join(ROOT, 'packages/cli'), at.file(own), { recursive: true })
    link(at, `${own}/node_modules/@photostructure/sqlite`, join(ROOT, 'node_modules/@photostructure/sqlite'))
    preload(at, "require('node:module').isBuiltin = () => false")
    const demo = at.spawn(process.execPath, [at.file(`${own}/holdfast.js`), 'ui', '--demo', '--port', '0'])
    const port = await waitUntil('it listens', () => /localhost:(\d+)/.exec(demo.stdout())?.[1])
    const list = async () => (await fetch(`http://127.0.0.1:${port}/?data=list`)).text()
    await waitUntil('a lock or an error', async () => demo.stderr() !== '' || (await list()).includes('invoice:42'))
    demo.kill('SIGINT')
    expect(await demo.exited).toMatchObject({ code: 0, stderr: '' })
  })
})
