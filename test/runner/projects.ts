// Sorts test files into the projects of the test runner by what they import, so that a new file needs no entry anywhere.
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'

export type Project = 'unit' | 'simulations' | 'processes' | 'stores' | 'crowds' | 'everyday' | 'spec'

export const ROOT: string = fileURLToPath(new URL('../..', import.meta.url))

const FOLDERS = ['test', 'bench/test', 'spec']
/** The modules of test/servers, except those that start no server. */
const SERVER = /^test\/servers\/(?!(programs|ps|freezing|waiting|ports)\.ts$)/
/**
 * These start dozens of processes. They would starve the tests of other workers until their leases expire, and other
 * workers would disturb the times that they measure.
 */
const CROWDS = ['test/tasks/processes.test.ts', 'test/tasks/guides.test.ts', 'bench/test/torture.test.ts']
const SIMULATION = /model|simulation|mutations/
/** Code that starts processes or threads, or loads a package of test/clients. */
const PROCESS = /from 'node:(child_process|worker_threads)'|clients\/node_modules/
/** An import or export of a relative path. One of types alone loads nothing. */
const IMPORT = /(?:^(?:import|export) (?!type )(?:[^'=()]*? from )?|\bimport\()'(\.[^']+)'/gm

/** Returns the test files of each project, as paths from the root. */
export function filesByProject(): Record<Project, string[]> {
  const files: Record<Project, string[]> = {
    unit: [],
    simulations: [],
    processes: [],
    stores: [],
    crowds: [],
    everyday: [],
    spec: [],
  }
  for (const file of FOLDERS.flatMap(testFilesIn)) files[projectOf(file)].push(file)
  return files
}

export function projectOf(file: string): Project {
  if (file.startsWith('spec/')) return 'spec'
  if (file.startsWith('test/everyday/')) return 'everyday'
  if (CROWDS.includes(file)) return 'crowds'
  // The rules of the repository start only git, and belong in every quick run.
  if (file === 'test/tidy.test.ts') return 'unit'
  const modules = [...reachedFrom(file)]
  if (modules.some((path) => SERVER.test(path))) return 'stores'
  if (SIMULATION.test(file)) return 'simulations'
  return modules.some((path) => PROCESS.test(read(path))) ? 'processes' : 'unit'
}

function testFilesIn(folder: string): string[] {
  return readdirSync(join(ROOT, folder), { withFileTypes: true }).flatMap((entry) => {
    const path = `${folder}/${entry.name}`
    if (entry.name === 'node_modules' || path === 'test/clients') return []
    return entry.isDirectory() ? testFilesIn(path) : path.endsWith('.test.ts') ? [path] : []
  })
}

/** Returns a file and the modules that it loads, directly or not, except those of the library and of packages. */
function reachedFrom(file: string): Set<string> {
  const reached = new Set([file])
  for (const path of reached) {
    for (const [, target = ''] of read(path).matchAll(IMPORT)) {
      const module = join(dirname(path), target).replace(/\.js$/, '.ts')
      if (!/^(src|dist)\/|node_modules/.test(module) && existsSync(join(ROOT, module))) reached.add(module)
    }
  }
  return reached
}

const texts = new Map<string, string>()

function read(path: string): string {
  const text = texts.get(path) ?? readFileSync(join(ROOT, path), 'utf8')
  texts.set(path, text)
  return text
}
