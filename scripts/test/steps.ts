// The steps of `npm test`, and which of them run together.
import { existsSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { dirname, join } from 'node:path'
import { ROOT } from '../../test/runner/projects.js'
import { installPrograms } from './install.js'
import { isInstalled, NPM_CI } from './installed.mjs'
import type { Job } from './job.js'

export interface Step {
  readonly name: string
  readonly about: string
  /** Steps of earlier stages that have to succeed first. Naming a step also runs these. */
  readonly needs?: readonly string[]
  /** If set, the step runs only in that kind of run, or when it is named. */
  readonly onlyIn?: 'ci' | 'soak'
  run(job: Job): Promise<void>
}

/** The folders with a lock file whose packages only tests use. */
const CLIENT_FOLDERS = ['test/clients', 'test/clients/orms']

/** Optimising SQLite takes the compiler minutes. Only the benchmarks need that, and CI does not measure them. */
const UNOPTIMISED = { CFLAGS: '-O0', CXXFLAGS: '-O0' }

/** Tests that compute gain nothing from more workers than cores. */
const ONE_PER_CORE = `--maxWorkers=${availableParallelism()}`

/** The steps of `npm test -- quick`, which need no server. */
export const QUICK: readonly string[] = ['lint', 'unit']

/** The stages run one after the other, and the steps of a stage run together. The first one is shown while it runs. */
export const STAGES: readonly (readonly Step[])[] = [
  [
    { name: 'programs', about: 'installs missing servers and tools', run: installPrograms },
    { name: 'build', about: 'builds the package', run: (job) => job.check(['npm', 'run', '--silent', 'build']) },
    {
      name: 'lint',
      about: 'linter and formatter',
      run: (job) => job.check(['npx', 'biome', 'check', '--error-on-warnings', '.']),
    },
  ],
  [
    {
      name: 'unit',
      about: 'tests that run in one process',
      needs: ['build'],
      run: (job) => job.test('--project=unit', ONE_PER_CORE),
    },
    {
      name: 'clients',
      about: 'installs clients that compile, ORMs, a newer Node and older TypeScripts',
      needs: ['programs'],
      run: installClients,
    },
  ],
  [
    {
      name: 'examples',
      about: 'the examples in docs and doc comments',
      needs: ['programs', 'build', 'clients'],
      run: (job) => job.check(['npx', 'tsx', 'scripts/examples.ts']),
    },
    {
      name: 'applications',
      about: 'the applications in examples/, installed from the tarball',
      needs: ['programs', 'build'],
      run: (job) => job.check(['npx', 'tsx', 'scripts/applications.ts']),
    },
    {
      name: 'packages',
      about: 'the packages as users get them',
      needs: ['programs', 'clients'],
      onlyIn: 'ci',
      run: (job) => job.check(['npx', 'tsx', 'scripts/check-packages.ts']),
    },
  ],
  [
    {
      name: 'integration',
      about: 'tests with real servers and processes',
      needs: ['programs', 'build', 'clients'],
      run: (job) => job.test('--project=stores*', '--project=processes', '--project=crowds'),
    },
    {
      name: 'types',
      about: 'types of sources, tests, benchmarks and scripts',
      needs: ['build', 'clients'],
      // The compiler gets only the processor time that the tests beside it leave.
      async run(job) {
        for (const project of ['tsconfig.check.json', 'page', 'test/clients/orms']) {
          await job.check(['nice', '-n', '19', 'npx', 'tsc', '-p', project])
        }
      },
    },
  ],
  [
    {
      name: 'everyday',
      about: 'deploys, restarts and migrations of one application with all features',
      needs: ['programs', 'build'],
      // A healthy application has to print nothing, so these tests do not share the machine with others.
      run: (job) => job.test('--project=everyday', ONE_PER_CORE),
    },
  ],
  [
    {
      name: 'simulations',
      about: 'simulations and model checks',
      needs: ['build', 'clients'],
      run: (job) => job.test('--project=simulations', ONE_PER_CORE),
    },
  ],
  [
    {
      name: 'spec',
      about: 'the model of the cache',
      onlyIn: 'soak',
      run: (job) => job.test('--project=spec', ONE_PER_CORE),
    },
  ],
]

async function installClients(job: Job): Promise<void> {
  for (const folder of CLIENT_FOLDERS) {
    const cwd = join(ROOT, folder)
    if (!isInstalled(cwd)) {
      job.print(`installing the packages of ${folder} with npm ci\n`)
      await job.check(['npm', ...NPM_CI], { cwd, env: { ...compileForThisNode(), ...(process.env.CI && UNOPTIMISED) } })
    }
    await job.check(['npm', 'run', '--silent', '--if-present', 'generate'], { cwd })
  }
}

/** test/clients installs a newer Node, which install scripts find first. Addons have to be built for this Node. */
function compileForThisNode(): NodeJS.ProcessEnv {
  const prefix = dirname(dirname(process.execPath))
  const hasHeaders = existsSync(join(prefix, 'include/node/node.h'))
  return { npm_config_target: process.versions.node, ...(hasHeaders && { npm_config_nodedir: prefix }) }
}
