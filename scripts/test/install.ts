// Installs the programs that the tests lack, where this user can, and says how to get the others.
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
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
    const channel = ['--override-channels', '-c', 'conda-forge']
    const folders = ['-p', CONDA_FOLDER, '-r', join(dirname(CONDA_FOLDER), 'micromamba')]
    job.print(`installing from conda-forge into ${CONDA_FOLDER}: ${fromConda.join(' ')}\n`)
    await install(fromConda, (names) => {
      const action = existsSync(join(CONDA_FOLDER, 'conda-meta')) ? 'install' : 'create'
      return job.run(['micromamba', action, '-y', '-q', ...folders, ...channel, ...names])
    })
  }
  const missing = missingPrograms(wanted)
  job.print(missing.length === 0 ? 'all programs are there\n' : `still missing: ${missing.join(', ')}\n`)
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
