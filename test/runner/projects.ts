// Assigns each test file to a Vitest project based on what it imports, so that a new file needs no entry anywhere.
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'

const PROJECTS = [
  'unit',
  'unit-isolated',
  'sql-fences',
  'essentials',
  'essentials-alone',
  'simulations',
  'processes',
  'stores',
  'crowds',
  'everyday',
  'spec',
] as const

export type Project = (typeof PROJECTS)[number]

export const ROOT: string = fileURLToPath(new URL('../..', import.meta.url))

const TEST_FOLDERS = ['test', 'bench/test', 'spec']

/** The modules of test/servers, except those that start no server. */
const SERVER_MODULE = /^test\/servers\/(?!(chromium|programs|ps|freezing|waiting|skipping-clock|ports)\.ts$)/

/** The conformance suite of each store that needs a server, with one client. */
export const CONFORMANCE: readonly string[] = [
  ...['postgres', 'mysql', 'mongodb', 'redis', 'etcd', 'nats', 'kubernetes'].map(
    (name) => `test/stores/${name}/leases/conformance.test.ts`,
  ),
  'test/stores/quorum/leases/conformance-redis.test.ts',
]
export const SQL_FENCES: readonly string[] = [
  'test/stores/postgres/fence/fence.test.ts',
  'test/stores/mysql/fence/fence.test.ts',
]

/**
 * Each store and feature on a real server, and the CLI. CI runs these and `SQL_FENCES` on the oldest supported Node,
 * so they must not need any package of test/clients.
 */
export const ESSENTIALS: readonly string[] = [
  ...CONFORMANCE,
  'test/stores/redis/cache/store.test.ts',
  // One application that uses every feature, on Postgres and on Redis.
  'test/everyday/rolling-deploy.test.ts',
  'test/cli/run/run.test.ts',
]

/**
 * These start dozens of processes, or load a server fully. They would starve the tests of other workers until their
 * leases expire, and other workers would disturb the times that they measure.
 */
const CROWDS = [
  'test/tasks/processes.test.ts',
  'test/tasks/guides.test.ts',
  'test/stores/mongodb/leases/capacity.test.ts',
  'bench/test/torture.test.ts',
]

/** The tests of the repository's rules start only git or a shell, so they run with the unit tests. */
const REPOSITORY_RULES = ['test/tidy.test.ts', 'test/runner/sizes.test.ts', 'test/runner/ci.test.ts']

/** The simulations that have no folder of their own. */
const LONE_SIMULATIONS = ['test/tasks/simulation.test.ts', 'test/stores/quorum/leases/lag-simulation.test.ts']

/** Code that starts processes or threads, or loads a package of test/clients. */
const STARTS_PROCESS = /from 'node:(child_process|worker_threads)'|clients\/((latest\/)?node_modules|orms\/)/

/** Code that changes or counts the state of its process, such as the printed warnings or the loaded modules. */
const GLOBAL_STATE =
  /vi\.(stub|mock|doMock|resetModules|useFakeTimers)|spyOn\((process|console|Date|Math|AsyncLocalStorage)|process\.(on|once|getActive)|globalThis|otel|diagnostics_channel|hono\/node-server/

/** This helper captures only the warnings that one test provokes, so it needs no process of its own. */
const SAFE_TO_SHARE = /^test\/core\/expected-warnings\.ts$/

/** Code that measures its whole process, whose heap and caches would depend on the earlier files of a shared worker. */
const MEASURES_PROCESS = /process\.(cpuUsage|memoryUsage)|from 'node:v8'/

/** An import or export of a relative path. Type-only imports are excluded, because they load nothing. */
const RELATIVE_IMPORT = /(?:^(?:import|export) (?!type )(?:[^'=()]*? from )?|\bimport\()'(\.[^']+)'/gm

/** Returns the test files of each project, as paths from the root. */
export function filesByProject(): Record<Project, string[]> {
  const files = testFiles()
  const entries = PROJECTS.map((project) => [project, files.filter((file) => projectOf(file) === project)])
  return Object.fromEntries(entries)
}

export const testFiles = (): string[] => TEST_FOLDERS.flatMap(findTestFiles)

/** Whether a file runs a second time, on MySQL instead of MariaDB. */
export const isMysqlSuite = (file: string): boolean =>
  /^test\/((cli\/)?stores|setup)\/mysql\b/.test(file) &&
  ['sql-fences', 'essentials', 'stores'].includes(projectOf(file))

/** Decides by folder, so that no file leaves the default run because of a word in its name. */
export const isSimulation = (file: string): boolean =>
  /\/(model|simulation)\//.test(file) || LONE_SIMULATIONS.includes(file)

export function projectOf(file: string): Project {
  if (SQL_FENCES.includes(file)) return 'sql-fences'
  // The busy processes of an everyday test would starve the conformance cases until their calls time out.
  if (ESSENTIALS.includes(file)) return file.startsWith('test/everyday/') ? 'essentials-alone' : 'essentials'
  if (file.startsWith('spec/')) return 'spec'
  if (file.startsWith('test/everyday/')) return 'everyday'
  if (CROWDS.includes(file)) return 'crowds'
  if (REPOSITORY_RULES.includes(file)) return 'unit-isolated'
  if ([...findLoadedModules(file)].some((path) => SERVER_MODULE.test(path))) return 'stores'
  if (isSimulation(file)) return 'simulations'
  if (loads(file, STARTS_PROCESS)) return 'processes'
  return loads(file, GLOBAL_STATE, SAFE_TO_SHARE) || loads(file, MEASURES_PROCESS) ? 'unit-isolated' : 'unit'
}

/** Whether the code of a test file, or of a helper that it loads, matches. `except` matches the paths to ignore. */
export const loads = (file: string, code: RegExp, except?: RegExp): boolean =>
  [...findLoadedModules(file)].some((path) => !except?.test(path) && code.test(readCode(path)))

function findTestFiles(folder: string): string[] {
  return readdirSync(join(ROOT, folder), { withFileTypes: true }).flatMap((entry) => {
    const path = `${folder}/${entry.name}`
    if (entry.name === 'node_modules' || path === 'test/clients') return []
    return entry.isDirectory() ? findTestFiles(path) : path.endsWith('.test.ts') ? [path] : []
  })
}

/** Returns a file and the modules that it loads, directly or not, except those of the library and of packages. */
function findLoadedModules(file: string): Set<string> {
  const reached = new Set([file])
  for (const path of reached) {
    for (const [, target = ''] of readCode(path).matchAll(RELATIVE_IMPORT)) {
      const module = join(dirname(path), target).replace(/\.js$/, '.ts')
      if (!/^(src|dist|build)\/|node_modules/.test(module) && existsSync(join(ROOT, module))) reached.add(module)
    }
  }
  return reached
}

const codeByPath = new Map<string, string>()

/** Leaves out comments, because a word such as "hotel" would otherwise count as a use of `otel`. */
function readCode(path: string): string {
  const code = codeByPath.get(path) ?? stripComments(readFileSync(join(ROOT, path), 'utf8'))
  codeByPath.set(path, code)
  return code
}

/** Matches strings too, so that `//` or `/*` in a string starts no comment. A parser would slow every test run. */
const STRING_OR_COMMENT = /('(?:[^'\\\n]|\\.)*'|"(?:[^"\\\n]|\\.)*")|(?<=^|[\s({])(?:\/\/.*|\/\*[\s\S]*?\*\/)/gm

export const stripComments = (source: string): string => source.replaceAll(STRING_OR_COMMENT, '$1')
