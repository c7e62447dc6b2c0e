// The packages as users get them: installed from a clean clone with the printed commands into projects of their own,
// compiled against with several versions of TypeScript and settings, and run: by Node, Jest and Bun.
// With the argument `git`, it checks only the installation from git, which the soak's part `releases` does.
import { execFile, execFileSync } from 'node:child_process'
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { availableParallelism, tmpdir } from 'node:os'
import { delimiter, dirname, join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'
import { PostgresServer } from '../test/servers/postgres.js'
import { RedisServer } from '../test/servers/redis.js'

const root = resolve(dirname(fileURLToPath(import.meta.url)), '..')
const clients = join(root, 'test/clients')
const programs = join(clients, 'programs')
const bin = (name: string) => join(root, 'node_modules/.bin', name)
const manifest = (folder: string) => JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'))

/** The oldest that works, the last of version 5, and that of this repository. */
const COMPILERS: Record<string, string> = {
  '5.4': join(clients, 'node_modules/typescript-5.4/bin/tsc'),
  '5.9': join(clients, 'node_modules/typescript-5.9/bin/tsc'),
  '6.0': join(root, 'node_modules/typescript/bin/tsc'),
}

/** Settings under which every entry is compiled too. The programs are compiled with `module: nodenext` alone. */
const SETTINGS = [
  { version: '5.4', type: 'commonjs', module: 'commonjs', moduleResolution: 'node10' },
  { version: '5.9', type: 'module', module: 'esnext', moduleResolution: 'bundler' },
  { version: '6.0', type: 'commonjs', module: 'node16' },
  { version: '6.0', type: 'module', module: 'nodenext', types: [], lib: ['es2022', 'dom'] },
]

/** What the programs import beside the clients of @holdfast/cli, in the versions that the tests use. */
const IMPORTED = [
  ...versionsIn(root, ['libsql', 'postgres', 'redis', 'express', 'fastify', 'hono', '@types/express', '@types/pg']),
  ...versionsIn(root, ['@opentelemetry/api', 'mongoose']),
  ...versionsIn(clients, ['@kubernetes/client-node', '@types/better-sqlite3', '@types/node']),
]

const JEST = ['jest@30.5.2', 'ts-jest@29.4.15', 'typescript@5.9.3']
const NEWEST_NODE = 'node@26.10.0'
const NEWEST_NPM = 'npm@12.2.3'
const TRACER = join(clients, 'oldest/node_modules/@vercel/nft')
const BUN = 'bun@1.5.0'

/** Has SQLite built in. With `--no-experimental-sqlite`, it needs an installed driver, as Node 20 does. */
const NODE_22 = join(clients, 'node_modules/.bin/node')

/** All entries that programs import, such as `holdfast/redis`: `holdfast/cli` is a program, and package.json is data. */
const entries = Object.entries<unknown>(manifest(root).exports)
  .filter(([, target]) => typeof target === 'object')
  .map(([name]) => name.replace('.', 'holdfast'))
  .filter((entry) => entry !== 'holdfast/otel') // It needs its peer, and is checked once that is installed.
const importAll = entries.map((entry, i) => `export * as entry${i} from '${entry}'\n`).join('')

const work = mkdtempSync(join(tmpdir(), 'holdfast-packages-'))
let underWay = 0
const waiting: (() => void)[] = []
try {
  const repository = cleanRepository()
  if (process.argv[2] === 'git') await fromGit(repository)
  else await all([fromTarball(repository), withNewestNpm(repository)])
} catch (error) {
  console.error(error instanceof Error ? error.message : error)
  process.exitCode = 1
} finally {
  rmSync(work, { recursive: true, force: true, maxRetries: 3 })
}

/** A repository with the files that this one has now, committed or not, and with nothing installed or built. */
function cleanRepository(): string {
  const folder = join(work, 'repository')
  const git = (cwd: string, ...args: string[]) => execFileSync('git', args, { cwd, encoding: 'utf8' })
  const list = (...which: string[]) =>
    git(root, 'ls-files', '-z', ...which)
      .split('\0')
      .filter(Boolean)
  const deleted = new Set(list('--deleted'))
  for (const file of list('--cached', '--others', '--exclude-standard')) {
    if (!deleted.has(file)) cpSync(join(root, file), join(folder, file))
  }
  git(folder, 'init', '--quiet')
  git(folder, 'add', '--all')
  git(folder, '-c', 'user.name=check', '-c', 'user.email=check@localhost', 'commit', '--quiet', '--message', 'all')
  return folder
}

async function fromGit(repository: string): Promise<void> {
  const user = project('git-user')
  const packages = [`git+file://${repository}`, ...versionsIn(root, ['@photostructure/sqlite'])]
  await run('npm install from git', 'npm', ['install', ...packages], user)
  cpSync(join(programs, 'job.ts'), join(user, 'job.mts'))
  await run('the main job, from git', bin('tsx'), ['job.mts'], user)
  await quickStart('from git', process.execPath, user)
}

/** Runs the lines of a page's first `sh` block in `folder`. `PATH` decides which npm that is. */
async function runPrinted(page: string, clone: string, folder: string, env: NodeJS.ProcessEnv): Promise<void> {
  const [, block = ''] = /^```sh\n([\s\S]*?)^```/m.exec(readFileSync(join(clone, page), 'utf8')) ?? []
  const npm = (await run('npm --version', 'npm', ['--version'], folder, env)).trim()
  for (const line of block.trim().split('\n')) {
    const command = line.replace(/ +#.*/, '')
    await run(`npm ${npm}: ${command}`, 'sh', ['-c', command.replaceAll('/path/to/holdfast', clone)], folder, env)
  }
}

/** Follows the README in a new project, and then the command's README. Returns the folder, which has both tarballs. */
async function asPrinted(name: string, repository: string, node: string, env: NodeJS.ProcessEnv = {}): Promise<string> {
  const [clone, user, prefix] = [join(work, `${name}-clone`), project(name), join(work, `${name}-global`)]
  execFileSync('git', ['clone', '--quiet', repository, clone])
  await runPrinted('README.md', clone, user, env)
  await all([
    quickStart(`installed by ${name}`, node, user),
    runPrinted('packages/cli/README.md', clone, user, { ...env, npm_config_prefix: prefix }),
  ])
  showsUsage(await run('the global holdfast --help', join(prefix, 'bin/holdfast'), ['--help'], work))
  return user
}

async function withNewestNpm(repository: string): Promise<void> {
  const tools = project('tools')
  // This npm does not run on Node 20.
  await run('npm install of the newest npm', 'npm', ['install', NEWEST_NPM, ...versionsIn(clients, ['node'])], tools)
  await asPrinted('newest-npm', repository, NODE_22, {
    PATH: join(tools, 'node_modules/.bin') + delimiter + process.env.PATH,
  })
}

async function fromTarball(repository: string): Promise<void> {
  const tarballs = await asPrinted('default-npm', repository, process.execPath)
  const packed = (name: string) => join(tarballs, `${name}-${manifest(root).version}.tgz`)

  const user = project('user')
  const modules = join(user, 'node_modules')
  await run('npm install of the tarball', 'npm', ['install', packed('holdfast')], user)
  showsUsage(await run('npx holdfast --help', 'npx', ['--no', '--', 'holdfast', '--help'], user))
  checkContents(join(modules, 'holdfast'))
  // Without the dependencies of the command, croner is the only package left that an entry could load.
  const dependencies = Object.keys(manifest(root).dependencies).filter((name) => name !== 'croner')
  for (const name of dependencies) renameSync(join(modules, name), join(work, name))
  writeFileSync(join(user, 'import.mjs'), importAll)
  writeFileSync(join(user, 'require.cjs'), entries.map((entry) => `require('${entry}')\n`).join(''))
  writeFileSync(
    join(user, 'resolved.cjs'),
    "import(require.resolve('holdfast/memory')).then(({ memoryStore }) => memoryStore())\n",
  )
  writeFileSync(
    join(user, 'one-copy.cjs'),
    "import('holdfast').then(({ createLeases }) => require('node:assert').equal(createLeases, require('holdfast').createLeases))\n",
  )
  for (const file of ['import.mjs', 'require.cjs', 'resolved.cjs', 'one-copy.cjs'])
    await run(`${file} with croner alone`, process.execPath, [file], user)
  for (const name of dependencies) renameSync(join(work, name), join(modules, name))

  const packages = [packed('holdfast'), packed('holdfast-cli'), ...IMPORTED]
  await run('npm install of both tarballs and all clients', 'npm', ['install', ...packages], user)
  showsUsage(await run('npx @holdfast/cli --help', 'npx', ['--no', '--', '@holdfast/cli', '--help'], user))
  const lint = ['run', '--strict', '--level', 'warning', '--pack', 'false']
  await all([
    quickStart('from the tarball, with an installed driver', NODE_22, user, '--no-experimental-sqlite'),
    traced(user),
    withJest(packed('holdfast')),
    withBun(packed('holdfast')),
    ...Object.keys(COMPILERS).map((version) => compilePrograms(user, version)),
    ...SETTINGS.map((settings) => compileEntries(user, settings)),
    run(
      'holdfast/otel with its peer',
      process.execPath,
      ['--import', 'holdfast/otel', '-e', "require('holdfast/otel')"],
      user,
    ),
    run('attw', bin('attw'), [packed('holdfast'), '--exclude-entrypoints', 'cli'], root),
    ...['holdfast', '@holdfast/cli'].map((name) => run(`publint ${name}`, bin('publint'), lint, join(modules, name))),
  ])
}

/** The installed package has no sources, maps or lock files, and has every file that its pages link to. */
function checkContents(folder: string): void {
  const files = readdirSync(folder, { recursive: true, encoding: 'utf8' })
  const needless = files.filter((file) => /^src\b|\.map$|package-lock\.json$/.test(file))
  if (needless.length > 0) throw new Error(`the package has needless files: ${needless.slice(0, 5).join(', ')}`)
  const linksOf = (page: string) =>
    [...readFileSync(join(folder, page), 'utf8').matchAll(/\]\((?!https?:|#|mailto:)([^)#\s]+)[#)]/g)].map(
      ([, to = '']) => join(dirname(page), to),
    )
  const linked = files.filter((file) => file.endsWith('.md')).flatMap(linksOf)
  const broken = linked.filter((to) => !existsSync(join(folder, to)))
  if (broken.length > 0) throw new Error(`links of the installed pages lead nowhere: ${broken.join(', ')}`)
}

/** Runs the first example of the README that the project has installed. */
async function quickStart(where: string, runtime: string, user: string, ...flags: string[]): Promise<void> {
  const readme = readFileSync(join(user, 'node_modules/holdfast/README.md'), 'utf8')
  const folder = join(user, 'quick-start')
  mkdirSync(folder)
  writeFileSync(join(folder, 'job.mjs'), /^```js\n([\s\S]*?)^```/m.exec(readme)?.[1] ?? '')
  const output = await run(`the README's first example, ${where}`, runtime, [...flags, 'job.mjs'], folder)
  if (!output.includes('working')) throw new Error(`the README's first example did no work, ${where}:\n${output}`)
}

/** A CommonJS application starts with only the files that @vercel/nft picks, whether or not Node can require ES modules. */
async function traced(user: string): Promise<void> {
  const trace = `require(process.argv[1]).nodeFileTrace(['require.cjs']).then(({ fileList }) => {
    for (const file of fileList) fs.cpSync(file, path.join(process.argv[2], file))
  })`
  const isMaintained = Number.parseInt(process.versions.node, 10) >= 22
  for (const node of isMaintained ? [NODE_22, process.execPath] : [NODE_22]) {
    const version = execFileSync(node, ['--version'], { encoding: 'utf8' }).trim()
    const deployed = mkdtempSync(join(work, 'traced-'))
    await run(`@vercel/nft on Node ${version}`, node, ['-e', trace, TRACER, deployed], user)
    await run('… starts', node, ['require.cjs'], deployed)
    await run(
      '… starts without require of ES modules',
      node,
      ['--no-experimental-require-module', 'require.cjs'],
      deployed,
    )
  }
}

/** Jest with the preset of ts-jest and no other setting loads every entry. */
async function withJest(tarball: string): Promise<void> {
  const user = project('jest-user', 'commonjs')
  const { exports, peerDependencies = {} } = manifest(root)
  const packages = [tarball, ...JEST, NEWEST_NODE, ...versionsIn(root, Object.keys(peerDependencies))]
  await run('npm install of Jest and the newest Node', 'npm', ['install', ...packages], user)
  const imports = Object.keys(exports)
    .filter((name) => exports[name].require !== undefined)
    .map((name) => `import 'holdfast${name.slice(1)}'\n`)
  writeFileSync(join(user, 'user.test.ts'), readFileSync(join(clients, 'runtimes/jest.ts'), 'utf8') + imports.join(''))
  const jest = ['node_modules/jest/bin/jest.js', '--preset=ts-jest', `--cacheDirectory=${join(user, 'cache')}`]
  await run(`Jest on Node ${process.versions.node}`, process.execPath, jest, user)
  await run(`Jest on ${NEWEST_NODE}`, join(user, 'node_modules/.bin/node'), jest, user)
}

async function withBun(tarball: string): Promise<void> {
  const user = project('bun-user')
  await run('npm install of Bun', 'npm', ['install', tarball, BUN, ...versionsIn(root, ['ioredis', 'pg'])], user)
  const bun = join(user, 'node_modules/.bin/bun')
  await quickStart('on Bun', bun, user)
  cpSync(join(clients, 'runtimes/bun.mjs'), join(user, 'stores.mjs'))
  const redis = await RedisServer.start()
  try {
    const postgres = await PostgresServer.start()
    const args = ['stores.mjs', `${redis.port}`, postgres.url]
    await run('a Redis lock, the cache and a Postgres fence on Bun', bun, args, user).finally(() => postgres.stop())
  } finally {
    await redis.stop()
  }
}

function showsUsage(output: string): void {
  if (!output.startsWith('Usage: holdfast')) throw new Error(`this is not the help of holdfast:\n${output}`)
}

/** All programs in ES modules and in CommonJS. The main job then runs. */
async function compilePrograms(user: string, version: string): Promise<void> {
  const folder = join(user, `typescript-${version}`)
  for (const file of readdirSync(programs)) {
    const kinds = file.endsWith('.mts') ? ['.mts'] : ['.mts', '.cts']
    for (const kind of kinds) cpSync(join(programs, file), join(folder, file.replace(/\.m?ts$/, kind)))
  }
  for (const kind of ['.mts', '.cts']) writeFileSync(join(folder, `entries${kind}`), importAll)
  await compile(`TypeScript ${version}: all programs`, version, folder, { module: 'nodenext' })
  for (const file of ['job.mjs', 'job.cjs']) {
    await run(`the main job, ${file} by TypeScript ${version}`, process.execPath, [file], folder)
  }
}

async function compileEntries(user: string, { version, type, ...options }: (typeof SETTINGS)[number]): Promise<void> {
  const name = `TypeScript ${version}: every entry, "type": "${type}", ${JSON.stringify(options)}`
  const folder = join(user, name.replaceAll(/\W+/g, '-'))
  mkdirSync(folder)
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ type }))
  writeFileSync(join(folder, 'entries.ts'), importAll)
  await compile(name, version, folder, options)
  await run('… runs', process.execPath, ['entries.js'], folder)
}

/** Compiles a folder strictly, and the declarations of the packages with it. */
async function compile(name: string, version: string, folder: string, options: object): Promise<void> {
  const strict = { strict: true, target: 'es2022', lib: ['es2022'], types: ['node'], skipDefaultLibCheck: true }
  writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify({ compilerOptions: { ...strict, ...options } }))
  const { failed, output } = await start(name, process.execPath, [COMPILERS[version] ?? '', '-p', folder], folder)
  const errors = output.split('\n').filter((line) => line.includes('error TS'))
  // Declarations of other packages have errors of their own under an old compiler.
  const ours = errors.filter((line) => !/node_modules\/(?!@?holdfast\/)/.test(line))
  if (ours.length > 0 || (failed && errors.length === 0)) throw new Error(`${name} failed\n${output}`)
}

/** An empty folder that holds a project of its own. */
function project(name: string, type = 'module'): string {
  const folder = join(work, name)
  mkdirSync(folder)
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ name, private: true, type }))
  return folder
}

function versionsIn(folder: string, names: readonly string[]): string[] {
  const { dependencies, devDependencies } = manifest(folder)
  return names.map((name) => `${name}@${{ ...dependencies, ...devDependencies }[name]}`)
}

async function run(
  name: string,
  command: string,
  args: readonly string[],
  cwd: string,
  variables: NodeJS.ProcessEnv = {},
): Promise<string> {
  const { failed, output } = await start(name, command, args, cwd, variables)
  if (failed) throw new Error(`${name} failed\n${output}`)
  return output
}

/** Runs a command when a core is free, and says how long it took. */
async function start(
  name: string,
  command: string,
  args: readonly string[],
  cwd: string,
  variables: NodeJS.ProcessEnv = {},
) {
  if (underWay === availableParallelism()) await new Promise<void>((resolve) => waiting.push(resolve))
  else underWay++
  const startedAt = performance.now()
  // What is in npm's cache is not asked for again, and Bun sends no crash report.
  const env = { ...process.env, npm_config_prefer_offline: 'true', DO_NOT_TRACK: '1', ...variables }
  const outcome = await new Promise<{ failed: boolean; output: string }>((resolve) => {
    execFile(command, args, { cwd, env, maxBuffer: 2 ** 28 }, (error, stdout, stderr) =>
      resolve({ failed: error !== null, output: stdout + stderr }),
    )
  })
  console.log(`${((performance.now() - startedAt) / 1_000).toFixed(1).padStart(6)} s  ${name}`)
  const next = waiting.shift()
  if (next === undefined) underWay--
  else next()
  return outcome
}

/** Waits for all, also when one has failed, so that nothing runs on in a folder that is being removed. */
async function all(parts: readonly Promise<unknown>[]): Promise<void> {
  const outcomes = await Promise.allSettled(parts)
  const failures = outcomes.flatMap((outcome) => (outcome.status === 'rejected' ? [outcome.reason.message] : []))
  if (failures.length > 0) throw new Error(failures.join('\n\n'))
}
