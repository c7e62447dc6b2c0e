// Turns the words after `npm test --` into the steps to run, and the test files of each step.
import { isMysqlSuite, projectOf, testFiles } from '../../test/runner/projects.js'
import { SUBJECTS, selectTestFiles } from '../../test/runner/selection.js'
import { type Size, SOAK_PARTS, soakPartOf } from '../../test/runner/sizes.js'
import { QUICK, STEPS } from './steps.js'
import { VERSIONS } from './versions.js'

export const USAGE = `npm test                  build, linter, source types, most unit tests, and all stores and the SQL fences on real servers
npm test -- --full        everything but the soak
npm test -- --rest        what --full adds to npm test
npm test -- --soak NAME   one part of the soak
npm test -- WORD...       steps, engines (postgres), features (schedule), paths (test/client) or whole words of paths
npm test -- quick         the steps that need no server
npm test -- --built       keeps the existing build
npm test -- --record      also writes the times by which test files are ordered`

/** Printed after the default run. */
export const LEFT_OUT = `This was the short run. It left out:
  the isolated unit tests, and on real servers the other conformance cases, the features and the CLI
    to run them, before a pull request: .ci/run default
  the other clients, ORMs, topologies, fault tests, simulations, examples, packages and the types of tests
    to run all of the above: npm test -- --full`

const FLAGS = ['--full', '--rest', '--soak', '--built', '--record']

/** Unlike the other parts of the soak, `versions` consists of steps. Each of them can also run alone. */
const VERSION_STEPS = VERSIONS.map(({ name }) => name)
const PARTS = { ...SOAK_PARTS, versions: { about: `the steps ${VERSION_STEPS.join(', ')}` } }

export class UsageError extends Error {}

/** The steps to run, each with its test files. A step with an empty list runs all of its tests. */
export type Plan = Map<string, string[]>

export function planOf(args: readonly string[]): Plan {
  const isSoak = args.includes('--soak')
  const [group, members] = isSoak ? ['versions', VERSION_STEPS] : ['quick', QUICK]
  const words = args.filter((word) => !FLAGS.includes(word)).flatMap((word) => (word === group ? members : [word]))
  if (isSoak && words.length === 0) throw new UsageError(`--soak needs the name of a part: ${partNames()}`)
  const namedSteps = words.filter((word) => (isSoak ? VERSION_STEPS : STEPS.map(({ name }) => name)).includes(word))
  const files = words.filter((word) => !namedSteps.includes(word)).flatMap(isSoak ? filesOfPart : filesOfWord)

  const plan: Plan = new Map()
  for (const { name, size, projects = [] } of STEPS) {
    const stepFiles = [...new Set(files.filter((file) => projects.some((project) => runsIn(project, file))))]
    const isInSize = words.length === 0 && size !== undefined && selectedSizes(args).includes(size)
    if (isInSize || namedSteps.includes(name)) plan.set(name, [])
    else if (stepFiles.length > 0) plan.set(name, stepFiles)
  }

  // The loop also visits the steps that it adds, so indirect dependencies are included.
  for (const name of plan.keys()) {
    for (const need of STEPS.find((step) => step.name === name)?.needs ?? []) plan.set(need, [])
  }
  if (args.includes('--built')) plan.delete('build')
  return plan
}

function selectedSizes(args: readonly string[]): Size[] {
  if (args.includes('--full')) return ['default', 'full']
  return args.includes('--rest') ? ['full'] : ['default']
}

const runsIn = (project: string, file: string): boolean =>
  project === 'stores-mysql' ? isMysqlSuite(file) : project === projectOf(file)

const partNames = (): string => Object.keys(PARTS).join(', ')

function filesOfPart(name: string): string[] {
  if (!Object.hasOwn(SOAK_PARTS, name))
    throw new UsageError(`the soak has no part "${name}": use one of ${partNames()}`)
  return testFiles().filter((file) => soakPartOf(file) === name)
}

function filesOfWord(word: string): string[] {
  const files = word.startsWith('-') ? [] : selectTestFiles(word)
  if (files.length === 0)
    throw new UsageError(`"${word}" is no option, step, engine or feature, and no whole word of a test's path`)
  return files
}

/** The text of `npm test -- --list`. */
export function formatListing(): string {
  const steps = STEPS.map(({ name, size = 'if needed', about }) => `  ${name.padEnd(15)} ${size.padEnd(10)} ${about}`)
  const parts = Object.entries(PARTS).map(([name, { about }]) => `  ${name.padEnd(15)} ${about}`)
  const subjects = `  ${Object.keys(SUBJECTS).join(', ')}`
  return [
    USAGE,
    '',
    'Steps:',
    ...steps,
    '',
    'Engines and features:',
    subjects,
    '',
    'Parts of the soak:',
    ...parts,
  ].join('\n')
}
