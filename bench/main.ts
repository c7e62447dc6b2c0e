// `npm run bench`: runs one benchmark or several, compares two results, or lists the benchmarks.
import { readFile, writeFile } from 'node:fs/promises'
import { fileURLToPath } from 'node:url'
import { runEach } from './harness/all.js'
import { ROUNDS_MIN } from './harness/benchmark.js'
import { formatListing, load, names } from './harness/catalogue.js'
import { compare } from './harness/compare.js'
import { machine } from './harness/machine.js'
import { type Options, readOptions, USAGE, UsageError } from './harness/options.js'
import type { Result } from './harness/result.js'
import { runRounds } from './harness/rounds.js'
import { runSlices } from './harness/slices.js'
import { table } from './harness/table.js'
import { areInstalled, MISSING } from './peers/load.js'
import { publish } from './publish/files.js'
import { HEADLINE_BENCHES } from './publish/headlines.js'

const EXIT_USAGE = 64
/** With the default rounds and duration, a benchmark that runs for longer than this is considered hung. */
const TIMEOUT_MS = 600_000

async function runOne(bench: string, options: Options): Promise<void> {
  const benchmark = await load(bench)
  const isRates = 'comparisons' in benchmark
  const defaultRounds = !isRates && benchmark.isSingle ? 1 : (benchmark.rounds ?? ROUNDS_MIN)
  const pace = {
    rounds: options.rounds ?? defaultRounds,
    seconds: options.seconds ?? benchmark.seconds,
    withPeers: options.peers,
    onProgress: (text: string) => console.error(`${bench}: ${text}`),
  }

  const when = new Date().toISOString()
  const measured = await (isRates ? runSlices(benchmark, pace) : runRounds(benchmark, pace))
  const result: Result = { bench, when, machine: machine(), ...measured }

  console.log(`\n${benchmark.title} (${Math.round(process.uptime())} s)\n\n${table(result)}\n`)
  if (options.json !== undefined) await writeFile(options.json, `${JSON.stringify(result, null, 2)}\n`)
  if (options.write) await publish(result)
}

/** Repeats the command line for each benchmark, with its name in place of `all` or `headlines`. */
async function runSeveral(benches: readonly string[], args: readonly string[], options: Options): Promise<boolean> {
  const { name: group, rounds, seconds } = options
  const program = [...process.execArgv, fileURLToPath(import.meta.url)]
  const nodeArgsFor = (name: string) => [...program, ...args.map((arg) => (arg === group ? name : arg))]
  const failed = runEach(benches, nodeArgsFor, (rounds ?? seconds) === undefined ? TIMEOUT_MS : undefined)
  console.log(failed.length === 0 ? 'All benchmarks have run.' : `Failed: ${failed.join(', ')}`)
  return failed.length === 0
}

async function readResult(file: string): Promise<Result> {
  try {
    const result = JSON.parse(await readFile(file, 'utf8')) as Result
    if (!Array.isArray(result.figures)) throw new Error('it has no figures')
    return result
  } catch (error) {
    throw new UsageError(`${file} is not a result of --json: ${String(error)}`)
  }
}

/** Returns whether the command has succeeded. */
async function main(args: readonly string[]): Promise<boolean> {
  const options = readOptions(args)
  const { name, files } = options
  if (options.peers && !areInstalled()) throw new UsageError(MISSING)

  if (name === 'all') return runSeveral(await names(), args, options)
  if (name === 'headlines') return runSeveral(HEADLINE_BENCHES, args, options)
  if (name === 'compare') {
    const { text, agree } = compare(await readResult(files[0] ?? ''), await readResult(files[1] ?? ''))
    console.log(text)
    return agree
  }
  if (name === undefined) console.log(`${USAGE}\n\n${await formatListing()}`)
  else if ((await names()).includes(name)) await runOne(name, options)
  else throw new UsageError(`there is no benchmark ${name}`)
  return true
}

// Servers and workers are stopped when this process exits, but would survive if a signal killed it directly.
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => process.exit(1))
try {
  process.exitCode = (await main(process.argv.slice(2))) ? 0 : 1
} catch (error) {
  if (!(error instanceof UsageError)) throw error
  console.error(`${error.message}\n\n${USAGE}\n\n${await formatListing()}`)
  process.exitCode = EXIT_USAGE
}
// Exit explicitly once stdout is flushed, because some peers keep timers or connections that cannot be closed.
process.stdout.write('', () => process.exit())
