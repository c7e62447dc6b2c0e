// Builds mutants, which are copies of the built package with one guard removed, and runs their simulation.
import { spawn } from 'node:child_process'
import { cpSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import type { Mutation } from './mutations.js'
import { applyPatches, BUILT_MODULES_FOLDER, type Patches } from './patches.js'

const root = join(dirname(fileURLToPath(import.meta.url)), '../../..')
const mutantsFolder = join(root, '.cache/mutants')

/** The result of a mutant's simulation. */
export interface MutantResult {
  /** The guarantees that the first failing run violated. */
  readonly broken: readonly string[]
  /** The number of runs up to the first violation, or of all runs if there was none. */
  readonly runs: number
  readonly output: string
}

/** Writes the mutant's files and returns their folder. */
export function makeMutant(mutation: Patches): string {
  const folder = join(mutantsFolder, mutation.name)
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  cpSync(BUILT_MODULES_FOLDER, folder, { recursive: true })
  for (const [file, text] of applyPatches(mutation)) writeFileSync(join(folder, file), text)
  return folder
}

/** Runs the simulation of a mutant until it finds a violation. */
export function runMutant(mutation: Mutation): Promise<MutantResult> {
  const folder = pathToFileURL(`${makeMutant(mutation)}/`).href
  const args = ['--dist', folder, '--scenario', mutation.scenario, '--runs', String(mutation.seeds)]

  return new Promise((resolve, reject) => {
    const child = spawn(
      process.execPath,
      [join(root, 'scripts/sim.mjs'), ...args, '--jobs', '1', '--first', '--no-shrink', '--quiet'],
      // A mutant may loop forever.
      { stdio: ['ignore', 'pipe', 'pipe'], timeout: 120_000, killSignal: 'SIGKILL' },
    )

    let output = ''
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (output += text))
    child.on('error', reject)
    child.on('close', () => {
      const broken = [...output.matchAll(/: (G\d+) is broken/g)].map(([, guarantee = '']) => guarantee)
      resolve({ broken, runs: Number(/^(\d+) runs/m.exec(output)?.[1] ?? 0), output })
    })
  })
}
