// Runs a scenario: closes connections while transactions use them, and returns the stored rows. This needs its own
// process, because postgres.js 3 and some ORMs throw outside of any promise when a connection closes.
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
  readonly entryPoint: EntryPoint
  /** Fixes the random numbers, but not the timing. */
  readonly seed: number
  /** The scenario lasts until the server has closed this many connections. */
  readonly connectionsToClose: number
  /** With `holders`, the server closes only the connections of holders that have not called Holdfast yet. */
  readonly victims: 'all' | 'holders'
}

interface ScenarioResult extends Pick<ScenarioState, 'holders' | 'neighbours' | 'disconnected'> {
  readonly writes: Write[]
}

/** This many calls must resolve between two faults, so that a slow machine does not spend all its time reconnecting. */
const CALLS_BETWEEN_FAULTS = 3
/** Some libraries never replace a closed connection. A pool that makes no progress for this long is replaced. */
const STALL_MS = 1_500
/**
 * An ordinary transaction can hang after a fault, and then no longer interferes with the holders. So the pool and its
 * traffic are replaced after this many closed connections.
 */
const CLOSES_PER_POOL = 12
const DISCONNECT_TIMEOUT_MS = 200
const FIRST_CALLS_TIMEOUT_MS = 120_000

let scenarioCount = 0

async function runScenario(scenario: Scenario): Promise<ScenarioResult> {
  const { engine, url, client, entryPoint, seed, connectionsToClose, victims } = scenario
  const name = `scenario_${++scenarioCount}`
  const database = await ENGINES[engine](url, name)
  try {
    await database.records.install()
    const state: ScenarioState = {
      database,
      name,
      entryPoint,
      holders: { resolved: [], thrown: [] },
      neighbours: { resolved: [], thrown: [] },
      disconnected: [],
      lastToken: 0,
      lastResource: 0,
      createRandomInt: createRandomIntFactory(seed),
    }

    const userUrl = Object.assign(databaseUrl(url, name), { username: name }).href
    let closedCount = 0
    while (closedCount < connectionsToClose)
      closedCount += await runTrafficWithFaults(state, await openClient(client, engine, userUrl), victims)

    // Copy the outcomes before reading the rows, because a call that resolves later can be missing from the rows.
    const outcomes = structuredClone({
      holders: state.holders,
      neighbours: state.neighbours,
      disconnected: state.disconnected,
    })
    return { ...outcomes, writes: await database.query('select * from writes where token <> 0 order by id') }
  } finally {
    await database.records.close()
    await database.end()
  }
}

function createRandomIntFactory(seed: number): () => RandomInt {
  const seeds = seededRandom(seed)
  return () => {
    const random = seededRandom(seeds.unit() * 2 ** 32)
    return (limit) => Math.floor(random.unit() * limit)
  }
}

/** Runs traffic on a pool and closes its connections at random. Returns how many were closed. */
async function runTrafficWithFaults(
  state: ScenarioState,
  client: Client,
  victims: Scenario['victims'],
): Promise<number> {
  const randomInt = state.createRandomInt()
  const traffic = new Traffic(state, client)
  try {
    if (!(await makesProgress(state.holders, FIRST_CALLS_TIMEOUT_MS))) {
      throw new Error(`calls do not resolve on a new pool. The last error: ${traffic.lastError}`)
    }

    let closedCount = 0
    do {
      if (victims === 'holders') closedCount += traffic.disconnectHolders(2)
      else closedCount += await closeConnections(state.database, () => randomInt(2) === 0)
    } while ((await makesProgress(state.holders, STALL_MS)) && closedCount < CLOSES_PER_POOL)
    return closedCount
  } finally {
    const stopped = traffic.stop() // On a stalled pool, this never resolves.
    if (client.prisma === undefined) void stopped.then(client.close)
    // Prisma's `$disconnect` rolls back open transactions in mid-call. After a lost connection, it can hang.
    else await Promise.race([Promise.allSettled([client.close()]), sleep(systemClock, DISCONNECT_TIMEOUT_MS)])
    await closeConnections(state.database, () => true)
  }
}

function makesProgress({ resolved }: Outcomes, withinMs: number): Promise<boolean> {
  const goal = resolved.length + CALLS_BETWEEN_FAULTS
  return waitUntil('resolved calls', () => resolved.length >= goal, withinMs).catch(() => false)
}

async function closeConnections({ listConnectionIds, kill }: Database, isChosen: () => boolean): Promise<number> {
  const chosenIds = (await listConnectionIds()).filter(isChosen)
  // MySQL rejects the statement if the connection has closed meanwhile.
  const results = await Promise.allSettled(chosenIds.map(kill))
  return results.filter(({ status }) => status === 'fulfilled').length
}

// Only the stored rows matter, so ignore logs and uncaught errors. Sequelize and Knex would log each closed connection.
Object.assign(console, { log() {}, warn() {} })
process.on('uncaughtException', () => {}).removeAllListeners('warning')

const functions = { runScenario }
export type Program = typeof functions
serve(functions)
