// Installs the programs that the tests lack, where this user can, and says how to get the others.
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, rmSync, symlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'
import {
  CONDA_FOLDER,
  findProgram,
  isProgram,
  PROGRAMS,
  type ProgramName,
  type Requirement,
} from '../../test/servers/programs.js'
import type { Job } from './job.js'

const MICROMAMBA = 'https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html'

const CACHE = dirname(CONDA_FOLDER)

/** The major version of Node on which CI runs all its parts except `default`. */
export const CI_NODE = 24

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
  const missing = missingPrograms(wanted)
  job.print(missing.length === 0 ? 'all programs are there\n' : `still missing: ${missing.join(', ')}\n`)
}

/**
 * Installs Node, and links it as the only file of .cache/node. Its own folder also has openssl and other tools, which
 * would hide those of the machine on the PATH.
 */
export async function installNode(job: Job): Promise<void> {
  const folder = join(CACHE, `conda-node${CI_NODE}`)
  const [node, link] = [join(folder, 'bin/node'), join(CACHE, 'node/node')]
  if (!runs(node)) {
    if (!runs('micromamba')) job.print(`this step needs micromamba on the PATH (${MICROMAMBA})\n`)
    else await job.run(micromamba(folder, [`nodejs=${CI_NODE}`]))
  }
  mkdirSync(dirname(link), { recursive: true })
  rmSync(link, { force: true })
  symlinkSync(node, link)
  await job.check([link, '--version'])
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
  return [...new Set(missingPrograms(wanted).flatMap((name) => PROGRAMS[name][source] ?? []))]
}

const isForThisSystem = (name: ProgramName) => process.platform === 'linux' || !PROGRAMS[name].linuxOnly
const isHidden = (name: ProgramName) => process.env.HOLDFAST_TEST_WITHOUT?.split(',').includes(name)
const runs = (command: string) => spawnSync(command, ['--version']).status === 0
