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
export async function installPrograms(job: Job): Promise<void> {
  if (process.getuid?.() === 0 && runs('apt-get') && missingPackages('apt').length > 0) {
    const env = { DEBIAN_FRONTEND: 'noninteractive' }
    await job.run(['apt-get', 'update', '-qq'], { env })
    await install(job, 'with apt', missingPackages('apt'), (names) =>
      job.run(['apt-get', 'install', '-y', '-qq', '--no-install-recommends', ...names], { env }),
    )
  }
  if (runs('micromamba')) {
    const channel = ['--override-channels', '-c', 'conda-forge']
    const folders = ['-p', CONDA_FOLDER, '-r', join(dirname(CONDA_FOLDER), 'micromamba')]
    await install(job, `from conda-forge into ${CONDA_FOLDER}`, missingPackages('conda'), (names) => {
      const action = existsSync(join(CONDA_FOLDER, 'conda-meta')) ? 'install' : 'create'
      return job.run(['micromamba', action, '-y', '-q', ...folders, ...channel, ...names])
    })
  }
  const missing = missingPrograms()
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

async function install(job: Job, how: string, names: string[], run: (names: string[]) => Promise<boolean>) {
  if (names.length === 0) return
  job.print(`installing ${how}: ${names.join(' ')}\n`)
  if ((await run(names)) || names.length === 1) return
  // One package that this system lacks makes the whole command fail.
  for (const name of names) await install(job, how, [name], run)
}

function missingPrograms(): ProgramName[] {
  const names = Object.keys(PROGRAMS) as ProgramName[]
  return names.filter((name) => isForThisSystem(name) && !isHidden(name) && findProgram(name) === undefined)
}

function missingPackages(source: 'apt' | 'conda'): string[] {
  return [...new Set(missingPrograms().flatMap((name) => PROGRAMS[name][source] ?? []))]
}

const isForThisSystem = (name: ProgramName) => process.platform === 'linux' || !PROGRAMS[name].linuxOnly
const isHidden = (name: ProgramName) => process.env.HOLDFAST_TEST_WITHOUT?.split(',').includes(name)
const runs = (command: string) => spawnSync(command, ['--version']).status === 0
