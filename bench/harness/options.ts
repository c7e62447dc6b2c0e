// Parses the command line of `npm run bench`, and rejects invalid options before anything runs.
import { parseArgs } from 'node:util'
import { ROUNDS_MIN } from './benchmark.js'

export interface Options {
  /** A benchmark, `all`, `headlines` or `compare`. */
  readonly name: string | undefined
  /** The two files of `compare`. */
  readonly files: readonly string[]
  /** Whether the result goes into bench/results and the docs. */
  readonly write: boolean
  /** Whether the other libraries in bench/peers run as well. */
  readonly peers: boolean
  readonly json: string | undefined
  readonly rounds: number | undefined
  readonly seconds: number | undefined
}

/** Thrown for an invalid command line. */
export class UsageError extends Error {}

export const USAGE = `npm run bench -- NAME|all|headlines [--peers] [--write] [--json FILE] [--rounds N] [--seconds S]
npm run bench -- compare FIRST.json SECOND.json

  headlines     the benchmarks that the README cites
  --peers       other libraries as well (\`npm ci\` in bench/peers)
  --write       keeps the result in bench/results, and rewrites its figures in the docs; needs --peers
  --json FILE   writes the result of one benchmark, for compare
  --rounds N    counted rounds after the warm-up, at least ${ROUNDS_MIN}
  --seconds S   for how long each subject is measured in one round`

export function readOptions(args: readonly string[]): Options {
  const { values, positionals } = parse(args)
  const [name, ...files] = positionals
  const { peers = false, write = false, json } = values

  if (name === 'compare' && files.length !== 2) throw new UsageError('compare takes two files')
  if (name !== 'compare' && files.length > 0) throw new UsageError(`one benchmark at a time: ${positionals.join(', ')}`)
  if ((name === 'all' || name === 'headlines') && json !== undefined) {
    throw new UsageError(`--json takes the result of one benchmark, not of ${name}`)
  }

  const rounds = parseNumber('--rounds', values.rounds)
  if (rounds !== undefined && (!Number.isInteger(rounds) || rounds < ROUNDS_MIN)) {
    throw new UsageError(`--rounds ${values.rounds}: must be a whole number, ${ROUNDS_MIN} or more`)
  }

  const seconds = parseNumber('--seconds', values.seconds)
  if (seconds !== undefined && !(seconds > 0 && seconds < Number.POSITIVE_INFINITY)) {
    throw new UsageError(`--seconds ${values.seconds}: must be a number above 0`)
  }

  if (write && (!peers || rounds !== undefined || seconds !== undefined)) {
    throw new UsageError('--write needs --peers and the default lengths, as the docs describe them')
  }
  return { name, files, peers, write, json, rounds, seconds }
}

function parse(args: readonly string[]) {
  const string = { type: 'string' } as const
  const boolean = { type: 'boolean' } as const
  try {
    return parseArgs({
      args: [...args],
      allowPositionals: true,
      options: { json: string, peers: boolean, write: boolean, rounds: string, seconds: string },
    })
  } catch (error) {
    throw new UsageError(error instanceof Error ? error.message : String(error))
  }
}

function parseNumber(option: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined
  const value = text.trim() === '' ? Number.NaN : Number(text)
  if (Number.isNaN(value)) throw new UsageError(`${option} ${text}: must be a number`)
  return value
}
