// The steps of `npm test`, and which of them run together.
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { dirname, join } from 'node:path'
import { CONFORMANCE, ROOT } from '../../test/runner/projects.js'
import { QUICK_CASES, type Size } from '../../test/runner/sizes.js'
import { CI_MAJORS, ESSENTIAL_PROGRAMS } from '../../test/servers/programs.js'
import { installCiVersions, installPrograms } from './install.js'
import { isInstalled, NPM_CI } from './installed.mjs'
import type { Job } from './job.js'
import { testVersion, VERSIONS } from './versions.js'

export interface Step {
  readonly name: string
  readonly about: string
  /** The smallest run that includes the step. A step without a size runs when it is named or needed. */
  readonly size?: Size
  /** Steps that have to succeed first. Naming a step also runs these. */
  readonly needs?: readonly string[]
  /** The projects of the test runner that the step runs. */
  readonly projects?: readonly string[]
  /** `files` limits a step with projects to these test files. Without any, it runs all. */
  run(job: Job, files: readonly string[]): Promise<void>
}

/** The folders with a lock file whose packages only tests use. */
const CLIENT_FOLDERS = [
  'test/clients',
  'test/clients/orms',
  'test/clients/prisma7',
  'test/clients/oldest',
  'test/clients/latest',
]

/** Optimising SQLite takes the compiler minutes. Only the benchmarks need that, and CI does not measure them. */
const UNOPTIMISED = { CFLAGS: '-O0', CXXFLAGS: '-O0' }

/** CPU-bound tests gain nothing from more workers than cores. */
const ONE_PER_CORE = `--maxWorkers=${availableParallelism()}`

/** If more servers started concurrently, the short leases of the conformance cases would expire. */
const FEW_SERVERS = `--maxWorkers=${availableParallelism() + 2}`

/** The soak's everyday tests add MongoDB. On two cores, a second test file makes its commands take several seconds. */
const EVERYDAY_WORKERS = process.argv.includes('--soak') ? '--maxWorkers=1' : ONE_PER_CORE

/** The workflow splits `integration` across machines. A value such as `1/2` selects the files of one machine. */
const SHARD = process.env.HOLDFAST_SHARD ? [`--shard=${process.env.HOLDFAST_SHARD}`] : []

/**
 * The type checker uses a whole core and has no time limit. At the lowest priority, it runs while concurrent tests wait
 * for their servers, so it cannot delay them until their leases expire.
 */
const LOWEST_PRIORITY = ['nice', '-n', '19']

/** The steps of `npm test -- quick`, which need no server. */
export const QUICK: readonly string[] = ['lint', 'unit', 'unit-isolated']

const runsCommand = (...command: string[]): Pick<Step, 'run'> => ({ run: (job) => job.check(command) })

function runsTests(projects: string[], options: string[] = []): Pick<Step, 'projects' | 'run'> {
  const args = [...projects.map((project) => `--project=${project}`), ...options]
  return { projects, run: (job, files) => job.test([...args, ...files]) }
}

function checksTypes(...projects: string[]): Pick<Step, 'run'> {
  return {
    async run(job) {
      for (const project of projects) {
        // The build has other options, so its build info cannot be shared.
        const buildInfo = `.cache/types/${project}.tsbuildinfo`
        const options = ['-p', project, '--noEmit', '--incremental', '--tsBuildInfoFile', buildInfo]
        await job.check([...LOWEST_PRIORITY, 'npx', 'tsc', ...options])
      }
    },
  }
}

/**
 * The stages run one after the other. A stage has lanes that run side by side, and a lane has steps that run in order.
 * The first lane prints its output immediately, and the others print theirs when the stage has finished.
 */
export const STAGES: readonly (readonly (readonly Step[])[])[] = [
  [
    [
      { name: 'build', about: 'builds the package', ...runsCommand('npm', 'run', '--silent', 'build') },
      {
        name: 'unit',
        about: 'tests that run in one process',
        size: 'default',
        needs: ['build'],
        ...runsTests(['unit'], [ONE_PER_CORE]),
      },
      {
        name: 'unit-isolated',
        about: 'unit tests that need a process of their own, and the rules of the repository',
        size: 'full',
        needs: ['build'],
        ...runsTests(['unit-isolated'], [ONE_PER_CORE]),
      },
    ],
    [
      {
        name: 'servers',
        about: 'installs the missing servers of the default tests',
        run: (job) => installPrograms(job, ESSENTIAL_PROGRAMS),
      },
      { name: 'programs', about: 'installs all missing servers and tools', run: (job) => installPrograms(job) },
      {
        name: 'ci-versions',
        about: `installs Node ${CI_MAJORS.node}, Postgres ${CI_MAJORS.postgres} and Redis ${CI_MAJORS.redis} from conda-forge, for .ci/run`,
        run: installCiVersions,
      },
    ],
    [
      {
        name: 'lint',
        about: 'linter and formatter',
        size: 'default',
        ...runsCommand('npx', 'biome', 'check', '--error-on-warnings', '.'),
      },
    ],
  ],
  [
    [
      {
        name: 'stores-quick',
        about: 'tokens, expiry and exclusion of every store on a real server; skips the other cases on purpose',
        size: 'default',
        needs: ['servers'],
        // The step has no `projects`, because `essentials` runs these files in full if a word selects them.
        run: (job) => job.test(['--project=essentials', FEW_SERVERS, '-t', QUICK_CASES.source, ...CONFORMANCE]),
      },
      {
        name: 'sql-fences',
        about: 'the fences of Postgres and MySQL on real servers',
        size: 'default',
        needs: ['servers'],
        ...runsTests(['sql-fences']),
      },
      {
        name: 'essentials',
        about: 'every store and feature on a real server, and the command',
        size: 'full',
        needs: ['servers', 'build'],
        ...runsTests(['essentials', 'essentials-alone'], [FEW_SERVERS]),
      },
    ],
    [
      {
        name: 'source-types',
        about: 'types of the library and the page',
        size: 'default',
        ...checksTypes('tsconfig.build.json', 'page'),
      },
    ],
  ],
  [
    [
      {
        name: 'simulations',
        about: 'simulations and model checks',
        size: 'full',
        needs: ['build'],
        ...runsTests(['simulations'], [ONE_PER_CORE]),
      },
    ],
    [
      {
        name: 'clients',
        about: 'installs clients that compile, ORMs, the oldest clients, Node 22 and older TypeScripts',
        needs: ['programs'],
        run: installClients,
      },
      { name: 'spec', about: 'the model of the cache', size: 'full', ...runsTests(['spec'], [ONE_PER_CORE]) },
    ],
  ],
  [
    [
      {
        name: 'examples',
        about: 'the examples in docs and doc comments',
        size: 'full',
        needs: ['programs', 'build', 'clients'],
        ...runsCommand('npx', 'tsx', 'scripts/examples.ts'),
      },
    ],
    [
      {
        name: 'applications',
        about: 'the applications in examples/, installed from the tarball',
        size: 'full',
        needs: ['programs', 'build'],
        ...runsCommand('npx', 'tsx', 'scripts/applications.ts'),
      },
    ],
    [
      {
        name: 'packages',
        about: 'the packages as users get them',
        size: 'full',
        needs: ['programs', 'clients'],
        ...runsCommand('npx', 'tsx', 'scripts/check-packages.ts'),
      },
    ],
  ],
  // The conformance cases have real deadlines, so this step does not share the machine with the compilers above.
  [
    [
      {
        name: 'runtimes',
        about: 'the tarball on Bun, Deno and workerd, which it downloads',
        size: 'full',
        needs: ['servers', 'build'],
        run: (job) => job.collect(['npx', 'tsx', 'scripts/runtimes.ts']),
      },
    ],
  ],
  [
    [
      {
        name: 'integration',
        about: 'tests with real servers and processes',
        size: 'full',
        needs: ['programs', 'build', 'clients'],
        ...runsTests(['stores', 'stores-mysql', 'processes', 'crowds'], SHARD),
      },
      // A healthy application has to print nothing, so these tests do not share the machine with other servers.
      {
        name: 'everyday',
        about: 'deploys, restarts and migrations of one application with all features',
        size: 'full',
        needs: ['programs', 'build'],
        ...runsTests(['everyday'], [EVERYDAY_WORKERS]),
      },
    ],
    [
      {
        name: 'types',
        about: 'types of tests, benchmarks and scripts',
        size: 'full',
        needs: ['build', 'clients'],
        ...checksTypes('tsconfig.check.json', 'test/clients/orms'),
      },
      {
        name: 'api',
        about: 'compares the public types with test/api-report.txt',
        size: 'full',
        needs: ['build'],
        ...runsCommand(...LOWEST_PRIORITY, 'npx', 'tsx', 'scripts/api-report.ts'),
      },
    ],
  ],
  [
    VERSIONS.map((version) => ({
      name: version.name,
      about: `the store's tests on ${version.about}`,
      needs: ['programs', 'build', 'clients'],
      run: (job) => testVersion(job, version),
    })),
  ],
]

export const STEPS: readonly Step[] = STAGES.flat(2)

async function installClients(job: Job): Promise<void> {
  for (const folder of CLIENT_FOLDERS) {
    const cwd = join(ROOT, folder)
    if (!isInstalled(cwd) || (folder === 'test/clients' && !canLoadAddon(cwd))) {
      job.print(`installing the packages of ${folder} with npm ci\n`)
      await job.check(['npm', ...NPM_CI], { cwd, env: { ...addonBuildEnv(), ...(process.env.CI && UNOPTIMISED) } })
    }
    await job.check(['npm', 'run', '--silent', '--if-present', 'generate'], { cwd })
  }
}

/** Whether better-sqlite3 was compiled for this Node. Each major version needs its own build. */
const canLoadAddon = (cwd: string): boolean =>
  spawnSync(process.execPath, ['-e', "require('better-sqlite3')(':memory:')"], { cwd }).status === 0

/** test/clients installs its own Node, which install scripts find first. Addons have to be built for this Node. */
function addonBuildEnv(): NodeJS.ProcessEnv {
  const prefix = dirname(dirname(process.execPath))
  const hasHeaders = existsSync(join(prefix, 'include/node/node.h'))
  return { npm_config_target: process.versions.node, ...(hasHeaders && { npm_config_nodedir: prefix }) }
}
