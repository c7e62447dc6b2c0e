// Installs the programs that the tests lack, where this user can, and says how to get the others.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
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
import type { Job } from './job.js'

const MICROMAMBA = 'https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html'

const CACHE = dirname(CONDA_FOLDER)

/** The programs that choose a server's version on the PATH. The other tools of Postgres are found beside `postgres`. */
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

/** A failed installation fails no test: the tests that need the program are skipped, or fail with CI set. */
export async function installPrograms(
  job: Job,
  wanted = Object.keys(PROGRAMS) as readonly ProgramName[],
): Promise<void> {
  const fromApt = missingPackages(wanted, 'apt')
  if (process.getuid?.() === 0 && runs('apt-get') && fromApt.length > 0) {
    const env = { DEBIAN_FRONTEND: 'noninteractive' }
    job.print(`installing with apt: ${fromApt.join(' ')}\n`)
    await job.run(['apt-get', 'update', '-qq'], { env })
    await install(fromApt, (names) =>
      job.run(['apt-get', 'install', '-y', '-qq', '--no-install-recommends', ...names], { env }),
    )
  }
  const fromConda = missingPackages(wanted, 'conda')
  if (runs('micromamba') && fromConda.length > 0) {
    job.print(`installing from conda-forge into ${CONDA_FOLDER}: ${fromConda.join(' ')}\n`)
    await install(fromConda, (names) => job.run(micromamba(CONDA_FOLDER, names)))
  }
  for (const { conda, major } of missingPrograms(wanted).map((name) => PROGRAMS[name])) {
    if (conda !== undefined && major !== undefined) await installVersion(job, conda, major)
  }
  job.print(`versions: ${versionsOf(wanted)}\n`)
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

/**
 * Installs one version of a package of conda-forge together with `extras`, unless it is there. Returns the folder of its
 * programs.
 */
export async function installVersion(
  job: Job,
  name: string,
  version: number | string,
  extras: readonly string[] = [],
): Promise<string> {
  const folder = versionFolder(name, version)
  const complete = join(folder, ['complete', ...extras].join('-'))
  if (!existsSync(complete)) {
    job.print(`installing from conda-forge into ${folder}: ${name} ${version}\n`)
    if (!runs('micromamba')) job.print(`this needs micromamba on the PATH (${MICROMAMBA})\n`)
    else if (await job.run(micromamba(folder, [`${name}=${version}`, ...extras]))) writeFileSync(complete, '')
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

/** Names the versions that the tests of this run get. */
function versionsOf(wanted: readonly ProgramName[]): string {
  const versions = SERVERS.filter((name) => wanted.includes(name)).flatMap((name) => {
    const path = findProgram(name)
    return path === undefined ? [] : `${name} ${readProgramVersion(path)}`
  })
  return [`node ${process.versions.node}`, ...versions].join(', ')
}

/** The command that installs packages of conda-forge into a folder. */
function micromamba(folder: string, packages: readonly string[]): string[] {
  const action = existsSync(join(folder, 'conda-meta')) ? 'install' : 'create'
  const folders = ['-p', folder, '-r', join(CACHE, 'micromamba')]
  return ['micromamba', action, '-y', '-q', ...folders, '--override-channels', '-c', 'conda-forge', ...packages]
}

/** Returns the command that brings a requirement to this machine, or else what it takes. */
export function howToGet(name: Requirement): string {
  if (name === 'root') return 'run the tests as root'
  if (!isProgram(name) || !isForThisSystem(name)) return 'run the tests on Linux'
  if (isHidden(name)) return 'unset HOLDFAST_TEST_WITHOUT'
  const { apt, brew, conda } = PROGRAMS[name]
  const ways = [
    process.platform === 'darwin' ? brew && `brew install ${brew}` : apt && `sudo apt-get install ${apt}`,
    conda && `npm test -- programs${runs('micromamba') ? '' : `, with micromamba on the PATH (${MICROMAMBA})`}`,
  ]
  return ways.filter(Boolean).join(', or: ') || `put ${name} on the PATH`
}

async function install(names: string[], run: (names: string[]) => Promise<boolean>): Promise<void> {
  if ((await run(names)) || names.length === 1) return
  // One package that this system lacks makes the whole command fail.
  for (const name of names) await run([name])
}

function missingPrograms(wanted: readonly ProgramName[]): ProgramName[] {
  return wanted.filter((name) => isForThisSystem(name) && !isHidden(name) && findProgram(name) === undefined)
}

function missingPackages(wanted: readonly ProgramName[], source: 'apt' | 'conda'): string[] {
  const ofAnyVersion = missingPrograms(wanted).filter((name) => PROGRAMS[name].major === undefined)
  return [...new Set(ofAnyVersion.flatMap((name) => PROGRAMS[name][source] ?? []))]
}

const isForThisSystem = (name: ProgramName) => process.platform === 'linux' || !PROGRAMS[name].linuxOnly
const isHidden = (name: ProgramName) => process.env.HOLDFAST_TEST_WITHOUT?.split(',').includes(name)
const runs = (command: string) => spawnSync(command, ['--version']).status === 0
