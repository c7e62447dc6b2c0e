// A test file in the wrong project can pass on your machine, and then fail on a clean one or disturb other files. These
// tests look for such files, and name the tag that each of them needs.
import { existsSync, readFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, it } from 'vitest'
import { ESSENTIALS, projectOf, ROOT, SQL_FENCES, stepOf, tagsOf, testFiles } from './projects.js'

/** Code that starts servers, other processes or threads, or loads a package of test/clients. */
const STARTS_PROCESS = /from 'node:(child_process|worker_threads)'|clients\/((latest\/)?node_modules|orms\/)/

/** Code that changes or measures its whole process, such as the printed warnings, the loaded modules or the heap. */
const GLOBAL_STATE =
  /vi\.(stub|mock|doMock|resetModules|useFakeTimers)|spyOn\((process|console|Date|Math|AsyncLocalStorage)|process\.(on|once|getActive|cpuUsage|memoryUsage)|globalThis|\botel\b|diagnostics_channel|hono\/node-server|from 'node:v8'/

/** This helper captures only the warnings that one test provokes, so it needs no process of its own. */
const SAFE_TO_SHARE = 'test/core/expected-warnings.ts'

/** An import or export of a relative path. Type-only imports are excluded, because they load nothing. */
const RELATIVE_IMPORT = /(?:^(?:import|export) (?!type )(?:[^'=()]*? from )?|\bimport\()'(\.[^']+)'/gm

const codeByPath = new Map<string, string>()

function readCode(path: string): string {
  const code = codeByPath.get(path) ?? readFileSync(join(ROOT, path), 'utf8').replaceAll(/^ *(\/\/|\/?\*).*/gm, '')
  codeByPath.set(path, code)
  return code
}

/** Whether the code of a test file, or of a helper that it loads, matches. */
function loads(file: string, code: RegExp): boolean {
  const reached = new Set([file])
  for (const path of reached) {
    for (const [, target = ''] of readCode(path).matchAll(RELATIVE_IMPORT)) {
      const module = join(dirname(path), target).replace(/\.js$/, '.ts')
      if (!/^(src|dist|build)\/|node_modules/.test(module) && existsSync(join(ROOT, module))) reached.add(module)
    }
  }
  return [...reached].some((path) => path !== SAFE_TO_SHARE && code.test(readCode(path)))
}

// The tests of the repository's rules and of the runner quote the patterns above, and start only git or a shell.
const files = testFiles().filter((file) => !/^test\/(tidy\.|runner\/)/.test(file))

const adviseTag = (tag: string) => (file: string) => `${file} needs a first line with the comment: @module-tag ${tag}`

it('no unit test starts a process, or loads a package of test/clients', () => {
  const unitTests = files.filter((file) => ['unit', 'unit-isolated'].includes(stepOf(file)))

  expect(unitTests.filter((file) => loads(file, STARTS_PROCESS)).map(adviseTag('servers'))).toEqual([])
})

it('no test that shares its process changes or measures that process', () => {
  const sharing = files.filter((file) => projectOf(file) === 'unit' && !loads(file, STARTS_PROCESS))

  expect(sharing.filter((file) => loads(file, GLOBAL_STATE)).map(adviseTag('isolated'))).toEqual([])
})

it('every file with cases for the soak belongs to a part of the soak', () => {
  const hasSoakCases = (file: string) =>
    tagsOf(file).includes('soak-only') || loads(file, /env\.HOLDFAST_SOAK|'soak-only'/)
  const inNoPart = files.filter((file) => !tagsOf(file).some((tag) => tag.startsWith('soak/')))

  expect(inNoPart.filter(hasSoakCases).map(adviseTag('soak/PART (see npm test -- --list)'))).toEqual([])
})

it('the files listed in ESSENTIALS and SQL_FENCES exist, and load no package of test/clients', () => {
  const listed = [...ESSENTIALS, ...SQL_FENCES]

  expect(listed.filter((file) => !files.includes(file))).toEqual([])
  expect(listed.filter((file) => loads(file, /clients\/node_modules/))).toEqual([])
})
