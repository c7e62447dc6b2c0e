// Compiles and runs the examples of the docs. Each is a program of its own, and runs in an empty folder on real
// databases, under the newest Node of the tests. Only the reader's own functions come from elsewhere: reader.mts.
import { copyFileSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { freePort } from '../../test/servers/ports.js'
import { compileFolder } from './compiler.js'
import { docExamples, type Example, LATEST_MODULES, out, root, SET_UP_PAGE, slugOf } from './found.js'
import { Program } from './program.js'
import type { Servers } from './servers.js'
import { type Database, modulesOf } from './set-up.js'

const AT_ONCE = 4
const folder = join(out, 'pages')
/** Readers have either of two majors of these packages, so their examples run with both. */
const TWO_MAJORS = ['drizzle-orm', 'hono']

/** The examples of a page, with one set-up. */
interface Run {
  readonly page: string
  readonly database: Database
  /** Runs only the examples that import this package, with its version in test/clients/latest. */
  readonly latest?: string
}

const folderOf = ({ page, database, latest }: Run): string => slugOf(`${page}-${latest ?? database}`)
const examplesOf = ({ page, latest }: Run): Example[] =>
  docExamples.filter(({ from, code }) => from === page && (latest === undefined || code.includes(` from '${latest}'`)))

/** The examples of getting started are parts of a longer program, which closes Holdfast at its end. */
const cleanUpOf = ({ from, cleanUp }: Example): string =>
  from === SET_UP_PAGE ? `${cleanUp}await (await import('./leases.mjs')).closeHoldfast()\n` : cleanUp

/** An example with a clean-up runs from a second file, because other examples import it without the clean-up. */
const entryOf = (example: Example): string =>
  cleanUpOf(example) === '' ? example.name : `${example.name}-with-clean-up`

/** Checks the pages whose path contains `filter`. Returns the failures. */
export async function checkPages(servers: Servers, filter: string): Promise<string[]> {
  const examples = docExamples.filter(({ from }) => from.includes(filter))
  const runs = [...new Set(examples.map(({ from }) => from))].flatMap((page): Run[] =>
    (page === SET_UP_PAGE ? (['postgres', 'redis'] as const) : (['postgres'] as const)).map((database) => ({
      page,
      database,
    })),
  )
  const withLatest = runs.flatMap((run) => TWO_MAJORS.map((latest) => ({ ...run, latest })))
  runs.push(...withLatest.filter((run) => examplesOf(run).length > 0))
  compile(runs)

  const failures: string[] = []
  const checkPage = async (run: Run) => {
    const { page, database, latest } = run
    const ports = { PORT: String(await freePort()), OTEL_EXPORTER_PROMETHEUS_PORT: String(await freePort()) }
    const env = { ...(await servers.environmentOf(page, folderOf(run))), ...ports }
    let server: Program | undefined
    for (const example of examplesOf(run)) {
      const { name, isServer, untilSignal } = example
      if (isServer) await server?.kill()
      const args = [
        '--import',
        join(folder, 'js/reader.mjs'),
        join(folder, 'js', folderOf(run), `${entryOf(example)}.mjs`),
      ]
      const program = new Program(args, env, servers.files)
      if (isServer) server = program
      if (untilSignal) program.stopAfterOutput()
      const passed = isServer ? program.listens(Number(env.PORT)) : program.succeeds()
      await passed.catch((error) =>
        failures.push(
          `${page} (${name}, on ${latest === undefined ? database : `the latest ${latest}`}): ${error.message}`,
        ),
      )
    }
    await server?.kill()
  }
  const waiting = runs.values()
  const worker = async () => {
    for (const run of waiting) await checkPage(run).catch((error) => failures.push(`${run.page}: ${error}`))
  }
  await Promise.all(Array.from({ length: AT_ONCE }, worker))
  console.log(`${examples.length} examples of the docs ran, with ${failures.length} failures`)
  return failures
}

/** Puts the package beside the sources of a run, and beside their compiled files. */
function linkLatest(name: string, runFolder: string): void {
  for (const parent of [folder, join(folder, 'js')]) {
    const modules = join(parent, runFolder, 'node_modules')
    mkdirSync(modules, { recursive: true })
    symlinkSync(join(LATEST_MODULES, name), join(modules, name))
  }
}

function compile(runs: readonly Run[]): void {
  copyFileSync(join(root, 'scripts/examples/reader.mts'), join(folder, 'reader.mts'))
  for (const run of runs) {
    mkdirSync(join(folder, folderOf(run)))
    if (run.latest !== undefined) linkLatest(run.latest, folderOf(run))
    const write = (file: string, code: string) =>
      writeFileSync(join(folder, folderOf(run), file), `${code}\nexport {}\n`)
    for (const example of examplesOf({ page: run.page, database: run.database })) {
      const { name, code, language } = example
      write(`${name}.m${language}`, code)
      write(`${entryOf(example)}.m${language}`, `${code}\n${cleanUpOf(example)}`)
    }
    const modules = modulesOf(run.page, run.database)
    for (const name of ['leases', 'redis', 'shutdown']) write(`${name}.mjs`, modules[name] ?? '')
  }
  compileFolder(folder, ['**/*.mjs', '**/*.mts'], {
    lib: ['es2023', 'esnext.disposable', 'dom'],
    noImplicitAny: false, // examples in JavaScript have no types
    useUnknownInCatchVariables: false,
    experimentalDecorators: true,
    allowJs: true,
    checkJs: true,
    rootDir: folder,
    outDir: join(folder, 'js'),
  })
}
