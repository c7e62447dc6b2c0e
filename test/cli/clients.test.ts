// The CLI loads the database client that the user has installed, from the project or from beside itself. These tests
// lay out real folders as package managers do.
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { describe, expect, it } from 'vitest'
import { importClient } from '../../src/cli/clients.js'
import { freePort } from '../servers/ports.js'
import { waitUntil } from '../servers/waiting.js'
import { findClientFolder } from './client-folder.js'
import { createWorkspace, preload, type Workspace } from './harness.js'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))

function writeFileWithParents(path: string, text: string): void {
  mkdirSync(dirname(path), { recursive: true })
  writeFileSync(path, text)
}

/** Installs a package whose export `from` names its folder. Its default export is a function, as in postgres.js. */
function installFakePackage(
  workspace: Workspace,
  folder: string,
  name: string,
  manifest: object,
  file = 'index.js',
): void {
  writeFileWithParents(
    workspace.file(`${folder}/node_modules/${name}/package.json`),
    JSON.stringify({ name, ...manifest }),
  )
  const text = file.endsWith('.cjs')
    ? `exports = module.exports = () => {}; exports.from = '${folder}'`
    : `export default () => {}; export const from = '${folder}'`
  writeFileWithParents(workspace.file(`${folder}/node_modules/${name}/${file}`), text)
}

describe('importClient', () => {
  /** Searches the folder `project` and then `beside`, which holds the CLI. Returns "PACKAGE of FOLDER". */
  const findClient = async (workspace: Workspace, ...names: ('pg' | 'postgres' | '@kubernetes/client-node')[]) => {
    const searchPaths = ['project/package.json', 'beside/cli.js'].map(
      (file) => pathToFileURL(workspace.file(file)).href,
    )
    const { name, module } = await importClient('a postgres: URL', names, searchPaths)
    return `${name} of ${(module as unknown as { from: string }).from}`
  }

  it("prefers the project's client to one beside the CLI, even if that one is listed first", async () => {
    const workspace = createWorkspace()

    installFakePackage(workspace, 'beside', 'pg', { type: 'module', main: 'index.js' })
    expect(await findClient(workspace, 'pg', 'postgres')).toBe('pg of beside')

    installFakePackage(workspace, 'project', 'postgres', { main: 'index.cjs' }, 'index.cjs')
    expect(await findClient(workspace, 'pg', 'postgres')).toBe('postgres of project')
  })

  it.each([
    ['a file for `import` alone', { exports: { import: './a.mjs' } }],
    [
      'nested conditions',
      { exports: { '.': { browser: './no.js', node: { types: './no.d.ts', import: './a.mjs' } } } },
    ],
    ['one file', { exports: './a.mjs' }],
  ])('finds a client whose package exports %s', async (_, manifest) => {
    const workspace = createWorkspace()
    installFakePackage(workspace, 'project', 'pg', manifest, 'a.mjs')

    expect(await findClient(workspace, 'pg')).toBe('pg of project')
  })

  it('skips a client that exports nothing for Node', async () => {
    const workspace = createWorkspace()
    installFakePackage(workspace, 'project', 'pg', { exports: { browser: './a.mjs' } }, 'a.mjs')
    installFakePackage(workspace, 'beside', 'pg', { type: 'module', main: 'index.js' })

    expect(await findClient(workspace, 'pg')).toBe('pg of beside')
  })

  it('does not mistake a project that is named like the client for that client', async () => {
    const workspace = createWorkspace()
    writeFileWithParents(
      workspace.file('project/package.json'),
      JSON.stringify({ name: 'pg', exports: { import: './a.mjs' } }),
    )
    installFakePackage(workspace, 'beside', 'pg', { type: 'module', main: 'index.js' })

    expect(await findClient(workspace, 'pg')).toBe('pg of beside')
  })

  it('advises version 1.4 if the Kubernetes client fails to load, as version 2 does on Node 20', async () => {
    const workspace = createWorkspace()
    const name = '@kubernetes/client-node'
    installFakePackage(workspace, 'project', name, { type: 'module', main: 'index.js' })
    writeFileWithParents(workspace.file(`project/node_modules/${name}/index.js`), `throw new Error('needs Node 22')`)

    await expect(findClient(workspace, name)).rejects.toThrow(`needs Node 22; run npm install ${name}@1.4`)
  })

  it('reports a client that fails to load, unless another client is installed', async () => {
    const workspace = createWorkspace()
    installFakePackage(workspace, 'project', 'pg', { type: 'module', main: 'index.js' })
    writeFileWithParents(
      workspace.file('project/node_modules/pg/index.js'),
      `throw new Error('compiled for another Node\\nmore')`,
    )

    await expect(findClient(workspace, 'pg', 'postgres')).rejects.toMatchObject({
      exitCode: 69,
      message: 'a postgres: URL needs pg, which cannot be loaded: compiled for another Node; reinstall it',
    })

    installFakePackage(workspace, 'beside', 'postgres', { type: 'module', main: 'index.js' })
    expect(await findClient(workspace, 'pg', 'postgres')).toBe('postgres of beside')
  })

  it('names a missing client, and the command that installs it', async () => {
    await expect(findClient(createWorkspace(), 'pg', 'postgres')).rejects.toMatchObject({
      exitCode: 69,
      message:
        'a postgres: URL needs the package pg or postgres@4, which is not installed: run npm install pg (with --global if holdfast is installed globally)',
    })
  })
})

/** Copies the built CLI and its two dependencies to a folder from which it cannot find this repository's clients. */
function installHoldfast(folder: string): void {
  const filter = (path: string) => !/\.(d\.ts|map|tsbuildinfo)$/.test(path)
  cpSync(join(ROOT, 'dist'), join(folder, 'holdfast/dist'), { recursive: true, filter })
  cpSync(join(ROOT, 'package.json'), join(folder, 'holdfast/package.json'))
  for (const name of ['commander', 'croner'])
    cpSync(join(ROOT, 'node_modules', name), join(folder, name), { recursive: true })
}

describe('the installed CLI', () => {
  /** Runs `ls` against a closed port. Returns 'found' if a client loaded and failed to connect, or else stderr. */
  async function probeForClient(workspace: Workspace, script: string): Promise<string> {
    const url = `postgres://127.0.0.1:${await freePort()}/x`
    const { code, stderr } = await workspace.spawn(process.execPath, [workspace.file(script), 'ls', '--store', url])
      .exited
    expect(code).toBe(69)
    return /check the host and port, and that/.test(stderr) ? 'found' : stderr
  }

  const link = (workspace: Workspace, path: string, target: string) => {
    mkdirSync(dirname(workspace.file(path)), { recursive: true })
    symlinkSync(target.startsWith('/') ? target : workspace.file(target), workspace.file(path))
  }

  it("the holdfast package uses the project's client, and says what to install if there is none", async () => {
    const workspace = createWorkspace()
    installHoldfast(workspace.file('node_modules'))
    const main = 'node_modules/holdfast/dist/cli/main.js'

    expect(await probeForClient(workspace, main)).toMatch(
      /^holdfast: a postgres: URL needs the package pg or postgres@4, which is not installed: run npm install pg .*\n$/,
    )

    link(workspace, 'node_modules/postgres', findClientFolder('postgres'))
    expect(await probeForClient(workspace, main)).toBe('found')
  })

  it('postgres.js 3 counts as not installed, and the advised pg is used beside it', async () => {
    const workspace = createWorkspace()
    installHoldfast(workspace.file('node_modules'))
    const main = 'node_modules/holdfast/dist/cli/main.js'
    link(workspace, 'node_modules/postgres', join(ROOT, 'node_modules/postgres'))

    expect(await probeForClient(workspace, main)).toMatch(
      /pg or postgres@4, which is not installed: run npm install pg /,
    )

    link(workspace, 'node_modules/pg', findClientFolder('pg'))
    expect(await probeForClient(workspace, main)).toBe('found')
  })

  it("in pnpm's layout, @holdfast/cli finds the clients beside it, which the holdfast package cannot see", async () => {
    const workspace = createWorkspace()
    installHoldfast(workspace.file('.pnpm/holdfast/node_modules'))
    const cliModules = '.pnpm/@holdfast+cli/node_modules'
    cpSync(join(ROOT, 'packages/cli'), workspace.file(`${cliModules}/@holdfast/cli`), { recursive: true })
    link(workspace, `${cliModules}/holdfast`, '.pnpm/holdfast/node_modules/holdfast')
    link(workspace, `${cliModules}/pg`, join(ROOT, 'node_modules/pg'))
    link(workspace, 'node_modules/@holdfast/cli', `${cliModules}/@holdfast/cli`)

    expect(await probeForClient(workspace, '.pnpm/holdfast/node_modules/holdfast/dist/cli/main.js')).toContain(
      'npm install pg',
    )

    const { bin } = JSON.parse(readFileSync(join(ROOT, 'packages/cli/package.json'), 'utf8')) as {
      bin: { holdfast: string }
    }
    expect(await probeForClient(workspace, `node_modules/@holdfast/cli/${bin.holdfast}`)).toBe('found')
  })

  it('if Node has no SQLite driver, @holdfast/cli shares its own with the child processes of ui --demo', async () => {
    const workspace = createWorkspace()
    installHoldfast(workspace.file('global/node_modules'))
    const cliFolder = 'global/node_modules/@holdfast/cli'
    cpSync(join(ROOT, 'packages/cli'), workspace.file(cliFolder), { recursive: true })
    link(
      workspace,
      `${cliFolder}/node_modules/@photostructure/sqlite`,
      join(ROOT, 'node_modules/@photostructure/sqlite'),
    )
    preload(workspace, "require('node:module').isBuiltin = () => false") // hides node:sqlite

    const demo = workspace.spawn(process.execPath, [
      workspace.file(`${cliFolder}/holdfast.js`),
      'ui',
      '--demo',
      '--port',
      '0',
    ])
    const port = await waitUntil('the web UI listens', () => /localhost:(\d+)/.exec(demo.stdout())?.[1])
    const fetchList = async () => (await fetch(`http://127.0.0.1:${port}/?data=list`)).text()
    await waitUntil(
      'the demo lists a lock or prints an error',
      async () => demo.stderr() !== '' || (await fetchList()).includes('invoice:42'),
    )
    demo.kill('SIGINT')

    expect(await demo.exited).toMatchObject({ code: 0, stderr: '' })
  })
})
