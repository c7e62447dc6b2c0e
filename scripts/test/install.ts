// Installs the servers, tools and clients that the tests need, as far as this user's privileges allow, and explains how
// to get the rest.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { ROOT } from '../../test/runner/projects.js'
import {
  CI_MAJORS,
  CONDA_FOLDER,
  findProgram,
  isProgram,
  PROGRAMS,
  type ProgramName,
  type Requirement,
  readProgramVersion,
  versionFolder,
} from '../../test/servers/programs.js'
import { isInstalled, NPM_CI } from './installed.mjs'
import type { Job } from './job.js'

const MICROMAMBA = 'https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html'

const CACHE = dirname(CONDA_FOLDER)

/** Putting these first on the PATH selects a server's version. The other Postgres tools are found beside `postgres`. */
export const POSTGRES_PROGRAMS: readonly ProgramName[] = ['postgres', 'psql']
export const REDIS_PROGRAMS: readonly ProgramName[] = ['redis-server', 'redis-sentinel', 'redis-cli']

const SERVERS: readonly ProgramName[] = [
  'postgres',
  'mariadbd',
  'mysqld',
  'mongod',
  'redis-server',
  'valkey-server',
  'etcd',
  'nats-server',
  'kube-apiserver',
]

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

/** A failed installation fails no test: the tests that need the program are skipped, or fail with CI set. */
export async function installPrograms(
  job: Job,
  wanted = Object.keys(PROGRAMS) as readonly ProgramName[],
): Promise<void> {
  const fromApt = missingPackages(wanted, 'apt')
  if (process.getuid?.() === 0 && isRunnable('apt-get') && fromApt.length > 0) {
    const env = { DEBIAN_FRONTEND: 'noninteractive' }
    job.print(`installing with apt: ${fromApt.join(' ')}\n`)
    await job.run(['apt-get', 'update', '-qq'], { env })
    await installWithFallback(fromApt, (names) =>
      job.run(['apt-get', 'install', '-y', '-qq', '--no-install-recommends', ...names], { env }),
    )
  }

  const fromConda = missingPackages(wanted, 'conda')
  if (isRunnable('micromamba') && fromConda.length > 0) {
    job.print(`installing from conda-forge into ${CONDA_FOLDER}: ${fromConda.join(' ')}\n`)
    await installWithFallback(fromConda, (names) => job.run(micromambaCommand(CONDA_FOLDER, names)))
  }

  // A program that is pinned to a major version is installed into a separate folder.
  for (const { conda, major } of missingPrograms(wanted).map((name) => PROGRAMS[name])) {
    if (conda !== undefined && major !== undefined) await installVersion(job, conda, major)
  }

  job.print(`versions: ${describeVersions(wanted)}\n`)
  const missing = missingPrograms(wanted)
  job.print(missing.length === 0 ? 'all programs are there\n' : `still missing: ${missing.join(', ')}\n`)
}

/** Installs CI's versions of Node, Postgres and Redis, and links them in .cache/ci, which .ci/run puts on the PATH. */
export async function installCiVersions(job: Job): Promise<void> {
  const links = join(CACHE, 'ci')
  linkPrograms(links, {
    ...pathsIn(await installVersion(job, 'nodejs', CI_MAJORS.node), ['node']),
    ...pathsIn(await installVersion(job, 'postgresql', CI_MAJORS.postgres), POSTGRES_PROGRAMS),
    ...pathsIn(await installVersion(job, 'redis-server', CI_MAJORS.redis), REDIS_PROGRAMS),
  })
  for (const name of ['node', 'postgres', 'redis-server']) await job.check([join(links, name), '--version'])
}

export async function installClients(job: Job): Promise<void> {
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

/**
 * Installs one version of a conda-forge package together with `extras`, unless it is already installed. Returns the
 * folder of its programs.
 */
export async function installVersion(
  job: Job,
  name: string,
  version: number | string,
  extras: readonly string[] = [],
): Promise<string> {
  const folder = versionFolder(name, version)
  const completionMarker = join(folder, ['complete', ...extras].join('-'))
  if (!existsSync(completionMarker)) {
    job.print(`installing from conda-forge into ${folder}: ${name} ${version}\n`)
    if (!isRunnable('micromamba')) job.print(`this needs micromamba on the PATH (${MICROMAMBA})\n`)
    else if (await job.run(micromambaCommand(folder, [`${name}=${version}`, ...extras])))
      writeFileSync(completionMarker, '')
  }
  return join(folder, 'bin')
}

/** The paths of programs, by the names under which the tests look for them. */
export type Paths = Readonly<Record<string, string>>

export const pathsIn = (folder: string, names: readonly string[]): Paths =>
  Object.fromEntries(names.map((name) => [name, join(folder, name)]))

/**
 * Fills a folder for the PATH with links to these programs. Their own folders also have openssl and other tools, which
 * would hide those of the machine.
 */
export function linkPrograms(folder: string, paths: Paths): void {
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  for (const [name, path] of Object.entries(paths)) symlinkSync(path, join(folder, name))
}

/** Lists the versions of Node and of the servers that this run will use. */
function describeVersions(wanted: readonly ProgramName[]): string {
  const versions = SERVERS.filter((name) => wanted.includes(name)).flatMap((name) => {
    const path = findProgram(name)
    return path === undefined ? [] : `${name} ${readProgramVersion(path)}`
  })
  return [`node ${process.versions.node}`, ...versions].join(', ')
}

/** The command that installs packages of conda-forge into a folder. */
function micromambaCommand(folder: string, packages: readonly string[]): string[] {
  const action = existsSync(join(folder, 'conda-meta')) ? 'install' : 'create'
  const folders = ['-p', folder, '-r', join(CACHE, 'micromamba')]
  return ['micromamba', action, '-y', '-q', ...folders, '--override-channels', '-c', 'conda-forge', ...packages]
}

/** Returns the command that installs a missing requirement, or other advice if there is no such command. */
export function howToGet(name: Requirement): string {
  if (name === 'root') return 'run the tests as root'
  if (!isProgram(name) || !isForThisSystem(name)) return 'run the tests on Linux'
  if (isHidden(name)) return 'unset HOLDFAST_TEST_WITHOUT'
  const { apt, brew, conda } = PROGRAMS[name]
  const commands = [
    process.platform === 'darwin' ? brew && `brew install ${brew}` : apt && `sudo apt-get install ${apt}`,
    conda && `npm test -- programs${isRunnable('micromamba') ? '' : `, with micromamba on the PATH (${MICROMAMBA})`}`,
  ]
  return commands.filter(Boolean).join(', or: ') || `put ${name} on the PATH`
}

async function installWithFallback(names: string[], run: (names: string[]) => Promise<boolean>): Promise<void> {
  if ((await run(names)) || names.length === 1) return
  // One unavailable package makes the whole command fail, so try each package separately.
  for (const name of names) await run([name])
}

function missingPrograms(wanted: readonly ProgramName[]): ProgramName[] {
  return wanted.filter((name) => isForThisSystem(name) && !isHidden(name) && findProgram(name) === undefined)
}

function missingPackages(wanted: readonly ProgramName[], source: 'apt' | 'conda'): string[] {
  const unpinned = missingPrograms(wanted).filter((name) => PROGRAMS[name].major === undefined)
  return [...new Set(unpinned.flatMap((name) => PROGRAMS[name][source] ?? []))]
}

const isForThisSystem = (name: ProgramName) => process.platform === 'linux' || !PROGRAMS[name].linuxOnly
const isHidden = (name: ProgramName) => process.env.HOLDFAST_TEST_WITHOUT?.split(',').includes(name)
const isRunnable = (command: string) => spawnSync(command, ['--version']).status === 0
