// Tests compare-and-set in a bucket with three replicas, on which the store's mutual exclusion depends. If several
// clients write with the same expected revision, only one may win, even while the bucket's leader changes.
//
// Run as a program, it prints its result for the first nats-server in PATH:
//
//   npx tsx test/stores/nats/leases/revision-race.ts 120        for 120 seconds
import { fileURLToPath } from 'node:url'
import { jetstream } from '@nats-io/jetstream'
import { type KV, Kvm } from '@nats-io/kv'
import { connect, type NatsConnection, TimeoutError } from '@nats-io/transport-node'
import { systemClock } from '../../../../src/core/clock.js'
import { NatsServer } from '../../../servers/nats.js'
import { waitUntil } from '../../../servers/waiting.js'

const BUCKET = 'race'
const STREAM = `KV_${BUCKET}`
const WRITERS_PER_SERVER = 3
/** The bucket keeps 64 versions of a key. The race then moves to a new key, so that each log can be checked in full. */
const ROUNDS_PER_KEY = 60

/** The minimum number of rounds between two changes of the leader. */
const ROUNDS_PER_LEADER = 20

/** A write that the server confirmed, or an entry in a key's log. */
interface Write {
  readonly revision: number
  /** The revision that the compare-and-set expected. */
  readonly previousRevision: number
  readonly writeId: string
}

export interface RaceResult {
  readonly version: string
  rounds: number
  leaderChanges: number
  /** Rounds in which several writes with the same expected revision were confirmed. */
  severalWinners: number
  /** Confirmed writes that are missing from the log of a replica. */
  lost: number
  /** Entries in the log of a replica whose expected revision had already been overwritten. */
  forks: number
}

export interface RaceOptions {
  readonly forMs: number
  /** Whether the bucket's leader repeatedly steps down, is killed or is frozen during the race. */
  readonly changesLeader: boolean
  /** Ends the race early by returning true. */
  readonly isDecided?: (result: RaceResult) => boolean
}

export async function raceOverRevisions({ forMs, changesLeader, isDecided }: RaceOptions): Promise<RaceResult> {
  const servers = await NatsServer.startCluster()
  const connections: NatsConnection[] = []
  const connectTo = async (server: NatsServer) => {
    const reconnect = { reconnectTimeWait: 50, maxReconnectAttempts: -1, pingInterval: 1_000, maxPingOut: 2 }
    const connection = await connect({ servers: server.url, ...reconnect })
    connections.push(connection)
    return connection
  }
  const createKvm = (connection: NatsConnection) => new Kvm(jetstream(connection, { timeout: 1_000 }))

  try {
    const controlConnections = await Promise.all(servers.map(connectTo))
    const version = controlConnections[0]?.info?.version ?? ''
    const result: RaceResult = { version, rounds: 0, leaderChanges: 0, severalWinners: 0, lost: 0, forks: 0 }
    const options = { replicas: 3, history: 64 }
    await waitUntil('the bucket', () =>
      createKvm(controlConnections[0] as NatsConnection)
        .create(BUCKET, options)
        .catch(() => undefined),
    )

    const writers: KV[] = []
    for (const server of servers)
      for (let i = 0; i < WRITERS_PER_SERVER; i++) writers.push(await createKvm(await connectTo(server)).open(BUCKET))

    const untilMs = systemClock.monoMs() + forMs
    const isOver = () => systemClock.monoMs() > untilMs || isDecided?.(result) === true
    const leadership = new StreamLeadership(servers, controlConnections)
    const changing = changesLeader ? leadership.changeUntil(isOver, result) : undefined
    const confirmed = new Map<string, Write[]>()
    while (!isOver()) {
      const key = `k${confirmed.size}`
      confirmed.set(key, await raceOnKey(writers, key, isOver, result))
    }
    await changing

    await leadership.readFromEach(async (kv) => {
      for (const [key, writes] of confirmed) checkLog(await readLogWithRetry(kv, key), writes, result)
    })
    return result
  } finally {
    for (const connection of connections) await connection.close().catch(() => {})
    await Promise.all(servers.map((server) => server.stop()))
  }
}

/** In each round, all writers concurrently try to replace the latest revision. Returns the confirmed writes. */
async function raceOnKey(
  writers: readonly KV[],
  key: string,
  isOver: () => boolean,
  result: RaceResult,
): Promise<Write[]> {
  const confirmed: Write[] = []
  let previousRevision = 0
  for (let round = 0; round < ROUNDS_PER_KEY && !isOver(); round++) {
    const winsByWriter = await Promise.all(
      writers.map(async (kv, i): Promise<Write[]> => {
        const writeId = `${round}.${i}`
        const revision = await kv
          .put(key, JSON.stringify({ previousRevision, writeId }), { previousSeq: previousRevision })
          .catch(() => 0)
        return revision === 0 ? [] : [{ revision, previousRevision, writeId }]
      }),
    )

    const winners = winsByWriter.flat()
    confirmed.push(...winners)
    result.rounds++
    if (winners.length > 1) result.severalWinners++
    // Even without a winner, a write may have been applied and its response lost.
    previousRevision = winners[0]?.revision ?? (await readLatestRevision(writers, key)) ?? previousRevision
  }
  return confirmed
}

async function readLatestRevision(writers: readonly KV[], key: string): Promise<number | undefined> {
  for (const kv of writers) {
    const entry = await kv.get(key).catch(() => undefined)
    if (entry !== undefined) return entry?.revision ?? 0
  }
  return undefined
}

/** A server that has just become the leader is reported as such before it responds to every request. */
function readLogWithRetry(kv: KV, key: string): Promise<Write[]> {
  const unlessTimedOut = (error: unknown) => (error instanceof TimeoutError ? undefined : Promise.reject(error))
  return waitUntil('the log of the new leader', () => readLog(kv, key).catch(unlessTimedOut))
}

async function readLog(kv: KV, key: string): Promise<Write[]> {
  const log: Write[] = []
  for await (const entry of await kv.history({ key })) {
    const { previousRevision, writeId } = entry.json<Omit<Write, 'revision'>>()
    log.push({ revision: entry.revision, previousRevision, writeId })
  }
  return log
}

/** Each entry must have expected the revision of the previous entry, and each confirmed write must be in the log. */
function checkLog(log: readonly Write[], confirmed: readonly Write[], result: RaceResult): void {
  for (const [i, write] of log.entries()) if (write.previousRevision !== (log[i - 1]?.revision ?? 0)) result.forks++
  const loggedWrites = new Set(log.map(({ revision, writeId }) => `${revision} ${writeId}`))
  for (const { revision, writeId } of confirmed) if (!loggedWrites.has(`${revision} ${writeId}`)) result.lost++
}

/** Finds and changes the leader of the bucket's stream. */
class StreamLeadership {
  readonly #servers: readonly NatsServer[]
  readonly #controlConnections: readonly NatsConnection[]

  constructor(servers: readonly NatsServer[], controlConnections: readonly NatsConnection[]) {
    this.#servers = servers
    this.#controlConnections = controlConnections
  }

  /** Sends a request to the JetStream API through each server, until one succeeds. */
  async #request(operation: string, timeout = 500): Promise<Record<string, unknown> | undefined> {
    for (const connection of this.#controlConnections) {
      const response = await connection
        .request(`$JS.API.STREAM.${operation}.${STREAM}`, '', { timeout })
        .catch(() => null)
      const body = response?.json<Record<string, unknown>>()
      if (body !== undefined && body.error === undefined) return body
    }
    return undefined
  }

  async #findLeader(): Promise<NatsServer | undefined> {
    const cluster = (await this.#request('INFO'))?.cluster as { leader?: string } | undefined
    return this.#servers.find(({ port }) => `n${port}` === cluster?.leader)
  }

  async #waitForNewLeader(oldLeader: NatsServer): Promise<void> {
    await waitUntil('another leader', async () => {
      const leader = await this.#findLeader()
      return leader !== undefined && leader !== oldLeader
    })
  }

  async #stepDown(): Promise<void> {
    const oldLeader = await waitUntil('a leader', () => this.#findLeader())
    // A repeat after a timeout would depose the next leader too, and the former one could return.
    await waitUntil('the step down', () => this.#request('LEADER.STEPDOWN', 5_000))
    await this.#waitForNewLeader(oldLeader)
  }

  async changeUntil(isOver: () => boolean, result: RaceResult): Promise<void> {
    const faults = [
      async (oldLeader: NatsServer) => {
        await oldLeader.kill()
        await this.#waitForNewLeader(oldLeader)
        await oldLeader.startProcess()
      },
      async (oldLeader: NatsServer) => {
        await oldLeader.freeze()
        try {
          await this.#waitForNewLeader(oldLeader)
        } finally {
          oldLeader.thaw()
        }
      },
    ]

    for (let turn = 0; !isOver(); turn++) {
      const roundsBefore = result.rounds
      await waitUntil('rounds under this leader', () => isOver() || result.rounds >= roundsBefore + ROUNDS_PER_LEADER)

      // Every eighth change kills or freezes the leader, alternately. The others are stepdowns.
      const fault = turn % 8 === 7 ? faults[(turn >> 3) % 2] : undefined
      if (fault === undefined) await this.#stepDown()
      else await fault(await waitUntil('a leader', () => this.#findLeader()))
      result.leaderChanges++
    }
  }

  /** Makes each server the leader in turn and reads the bucket from it, because replicas may differ. */
  async readFromEach(read: (kv: KV) => Promise<void>): Promise<void> {
    const unreadServers = new Set(this.#servers)
    await waitUntil('a leadership of each server', async () => {
      const leader = await waitUntil('a leader', () => this.#findLeader())
      if (unreadServers.delete(leader)) {
        const connection = this.#controlConnections[this.#servers.indexOf(leader)] as NatsConnection
        await read(await new Kvm(connection).open(BUCKET))
      }
      if (unreadServers.size > 0) await this.#stepDown()
      return unreadServers.size === 0
    })
  }
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const forMs = Number(process.argv[2] ?? 60) * 1_000
  raceOverRevisions({ forMs, changesLeader: true }).then((result) => console.log(JSON.stringify(result)))
}
