// Compiles and runs the examples of the docs. Each is a separate program, which runs in an empty folder against real
// databases, on the newest Node that the tests use. Only the reader's own functions are supplied, by reader.mts.
import { copyFileSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { freePort } from '../../test/servers/ports.js'
import { compileFolder } from './compiler.js'
import { docExamples, type Example, LATEST_MODULES, OUTPUT_FOLDER, root, SET_UP_PAGE, slugify } from './found.js'
import { Program } from './program.js'
import type { Servers } from './servers.js'
import { canRun, type Database, modulesOf } from './set-up.js'

const CONCURRENCY = 4
const pagesFolder = join(OUTPUT_FOLDER, 'pages')
/** Readers have either of two majors of these packages, so their examples run with both. */
const PACKAGES_WITH_TWO_MAJORS = ['drizzle-orm', 'hono']

/** One run of a page's examples, with the `leases.mjs` for one database. */
interface Run {
  readonly page: string
  readonly database: Database
  /** Runs only the examples that import this package, with its version in test/clients/latest. */
  readonly latest?: string
}

const runFolderName = ({ page, database, latest }: Run): string => slugify(`${page}-${latest ?? database}`)
const selectExamples = ({ page, database, latest }: Run): Example[] =>
  docExamples
    .filter(({ from, code }) => from === page && canRun(database, code))
    .filter(({ code }) => latest === undefined || code.includes(` from '${latest}'`))

/** An example with a clean-up runs from a second file, because other examples import it without the clean-up. */
const entryFileName = (example: Example): string =>
  example.cleanUp === '' ? example.name : `${example.name}-with-clean-up`

/** Checks the pages whose path contains `filter`. Returns the failures. */
export async function checkPages(servers: Servers, filter: string): Promise<string[]> {
  const examples = docExamples.filter(({ from }) => from.includes(filter))
  const runs = [...new Set(examples.map(({ from }) => from))].flatMap((page): Run[] =>
    (page === SET_UP_PAGE ? (['postgres', 'redis'] as const) : (['postgres'] as const)).map((database) => ({
      page,
      database,
    })),
  )
  const withLatest = runs.flatMap((run) => PACKAGES_WITH_TWO_MAJORS.map((latest) => ({ ...run, latest })))
  runs.push(...withLatest.filter((run) => selectExamples(run).length > 0))
  compile(runs)

  const failures: string[] = []
  const checkPage = async (run: Run) => {
    const { page, database, latest } = run
    const ports = { PORT: String(await freePort()), OTEL_EXPORTER_PROMETHEUS_PORT: String(await freePort()) }
    const env = { ...(await servers.createEnvironment(page, runFolderName(run))), ...ports }

    let server: Program | undefined
    for (const example of selectExamples(run)) {
      const { name, isServer, untilSignal } = example
      if (isServer) await server?.kill()
      const args = [
        '--import',
        join(pagesFolder, 'js/reader.mjs'),
        join(pagesFolder, 'js', runFolderName(run), `${entryFileName(example)}.mjs`),
      ]
      const program = new Program(args, env, servers.files)
      if (isServer) server = program
      if (untilSignal) program.stopAfterOutput()

      const outcome = isServer ? program.waitUntilListening(Number(env.PORT)) : program.waitForSuccess()
      await outcome.catch((error) =>
        failures.push(
          `${page} (${name}, on ${latest === undefined ? database : `the latest ${latest}`}): ${error.message}`,
        ),
      )
    }
    await server?.kill()
  }

  // The workers share one iterator, so each run is taken by exactly one of them.
  const pendingRuns = runs.values()
  const worker = async () => {
    for (const run of pendingRuns) await checkPage(run).catch((error) => failures.push(`${run.page}: ${error}`))
  }
  await Promise.all(Array.from({ length: CONCURRENCY }, worker))
  console.log(`${examples.length} examples of the docs ran, with ${failures.length} failures`)
  return failures
}

/** Links the latest version of a package beside a run's sources and their compiled files, so that both resolve it. */
function linkLatest(name: string, runFolder: string): void {
  for (const parent of [pagesFolder, join(pagesFolder, 'js')]) {
    const modules = join(parent, runFolder, 'node_modules')
    mkdirSync(modules, { recursive: true })
    symlinkSync(join(LATEST_MODULES, name), join(modules, name))
  }
}

function compile(runs: readonly Run[]): void {
  copyFileSync(join(root, 'scripts/examples/reader.mts'), join(pagesFolder, 'reader.mts'))
  for (const run of runs) {
    mkdirSync(join(pagesFolder, runFolderName(run)))
    if (run.latest !== undefined) linkLatest(run.latest, runFolderName(run))

    const write = (file: string, code: string) =>
      writeFileSync(join(pagesFolder, runFolderName(run), file), `${code}\nexport {}\n`)
    for (const example of selectExamples({ page: run.page, database: run.database })) {
      const { name, code, language } = example
      write(`${name}.m${language}`, code)
      write(`${entryFileName(example)}.m${language}`, `${code}\n${example.cleanUp}`)
    }
    const modules = modulesOf(run.page, run.database)
    for (const name of ['leases', 'shutdown']) write(`${name}.mjs`, modules[name] ?? '')
  }

  compileFolder(pagesFolder, ['**/*.mjs', '**/*.mts'], {
    lib: ['es2023', 'esnext.disposable', 'dom'],
    noImplicitAny: false, // examples in JavaScript have no types
    useUnknownInCatchVariables: false,
    experimentalDecorators: true,
    allowJs: true,
    checkJs: true,
    rootDir: pagesFolder,
    outDir: join(pagesFolder, 'js'),
  })
}
