// Closes connections under the traffic of a scenario, and returns the stored rows. It has its own process, because
// postgres.js 3 and some ORMs throw outside of any promise when a connection closes.
import { systemClock } from '../../../src/core/clock.js'
import { sleep } from '../../../src/core/sleep.js'
import { seededRandom } from '../../../src/testing/random.js'
import { serve } from '../../cache/remote.js'
import { waitUntil } from '../../servers/waiting.js'
import { type Client, type ClientName, openClient } from './clients.js'
import { type Database, databaseUrl, ENGINES, type Engine } from './engines.js'
import { type EntryPoint, type RandomInt, type ScenarioState, Traffic } from './traffic.js'
import type { Outcomes, Write } from './violations.js'

export interface Scenario {
  readonly engine: Engine
  readonly url: string
  readonly client: ClientName
  readonly entrance: EntryPoint
  /** Fixes the random numbers, but not the timing. */
  readonly seed: number
  /** The scenario lasts until the server has closed this many connections. */
  readonly closes: number
  /** With `holders`, the server closes only the connections of holders that have not called Holdfast yet. */
  readonly victims: 'all' | 'holders'
}

interface Played extends Pick<ScenarioState, 'holders' | 'neighbours' | 'disconnected'> {
  readonly writes: Write[]
}

/** So many calls resolve between two faults, so that a slow machine does more than reconnect. */
const CALLS_BETWEEN_FAULTS = 3
/** Some libraries never replace a closed connection. A pool without progress for this long makes way for a new one. */
const STALL_MS = 1_500
/** A neighbour can hang after a fault, and then disturbs no holder. A new pool has new neighbours. */
const CLOSES_PER_POOL = 12
const DISCONNECT_MS = 200
const FIRST_CALLS_MS = 120_000

let scenarios = 0

async function play(scenario: Scenario): Promise<Played> {
  const { engine, url, client, entrance, seed, closes, victims } = scenario
  const name = `scenario_${++scenarios}`
  const database = await ENGINES[engine](url, name)
  try {
    await database.records.install()
    const run: ScenarioState = {
      database,
      name,
      entrance,
      holders: { resolved: [], thrown: [] },
      neighbours: { resolved: [], thrown: [] },
      disconnected: [],
      lastToken: 0,
      lastResource: 0,
      createRandomInt: choosers(seed),
    }
    const userUrl = Object.assign(databaseUrl(url, name), { username: name }).href
    for (let left = closes; left > 0; ) left -= await disturb(run, await openClient(client, engine, userUrl), victims)
    // A call that resolves after this copy can be missing from the rows.
    const outcomes = structuredClone({
      holders: run.holders,
      neighbours: run.neighbours,
      disconnected: run.disconnected,
    })
    return { ...outcomes, writes: await database.query('select * from writes where token <> 0 order by id') }
  } finally {
    await database.records.close()
    await database.end()
  }
}

function choosers(seed: number): () => RandomInt {
  const seeds = seededRandom(seed)
  return () => {
    const random = seededRandom(seeds.unit() * 2 ** 32)
    return (limit) => Math.floor(random.unit() * limit)
  }
}

/** Runs traffic on a pool and closes its connections at random. Returns how many were closed. */
async function disturb(run: ScenarioState, client: Client, victims: Scenario['victims']): Promise<number> {
  const choose = run.createRandomInt()
  const traffic = new Traffic(run, client)
  try {
    if (!(await makesProgress(run.holders, FIRST_CALLS_MS))) {
      throw new Error(`calls do not resolve on a new pool. The last error: ${traffic.lastError}`)
    }
    let closed = 0
    do
      closed +=
        victims === 'holders'
          ? traffic.disconnectHolders(2)
          : await closeConnections(run.database, () => choose(2) === 0)
    while ((await makesProgress(run.holders, STALL_MS)) && closed < CLOSES_PER_POOL)
    return closed
  } finally {
    const stopped = traffic.stop() // On a stalled pool, this never resolves.
    if (client.prisma === undefined) void stopped.then(client.close)
    // `$disconnect` rolls back the open transactions, in the middle of their calls. After a lost connection, it can hang.
    else await Promise.race([Promise.allSettled([client.close()]), sleep(systemClock, DISCONNECT_MS)])
    await closeConnections(run.database, () => true)
  }
}

function makesProgress({ resolved }: Outcomes, withinMs: number): Promise<boolean> {
  const goal = resolved.length + CALLS_BETWEEN_FAULTS
  return waitUntil('resolved calls', () => resolved.length >= goal, withinMs).catch(() => false)
}

async function closeConnections(
  { listConnectionIds: connections, kill }: Database,
  isChosen: () => boolean,
): Promise<number> {
  const chosen = (await connections()).filter(isChosen)
  // MySQL rejects the statement if the connection has closed meanwhile.
  const results = await Promise.allSettled(chosen.map(kill))
  return results.filter(({ status }) => status === 'fulfilled').length
}

// Only the stored rows are judged. Sequelize and Knex would log each closed connection.
Object.assign(console, { log() {}, warn() {} })
process.on('uncaughtException', () => {}).removeAllListeners('warning')

const functions = { play }
export type Program = typeof functions
serve(functions)
