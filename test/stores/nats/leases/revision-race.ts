// Whether a bucket with three replicas lets one writer win when several write over the same revision, also while its
// leader changes: the store's exclusion rests on that. Run alone it prints what it found, for the nats-server that
// comes first in PATH:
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
/**
 * A bucket remembers so many versions of a key: after that a new one is used, so that the log of each can be checked
 * whole.
 */
const ROUNDS_PER_KEY = 60

/** So many under one leader, at least. */
const ROUNDS_PER_LEADER = 20

/** One write that was confirmed, or what the log has. */
interface Write {
  readonly revision: number
  readonly over: number
  readonly by: string
}

export interface RaceResult {
  readonly version: string
  rounds: number
  leaderChanges: number
  /** Rounds in which several writes over the same revision were confirmed. */
  severalWinners: number
  /** Confirmed writes that the log lacks, on one of the replicas. */
  lost: number
  /** Writes that the log has over a revision that was written over before, on one of the replicas. */
  forks: number
}

export interface RaceOptions {
  readonly forMs: number
  /** Whether the leader of the bucket steps down, is killed or hangs meanwhile, again and again. */
  readonly changesLeader: boolean
  /** Ends the race before its time. */
  readonly isDecided?: (found: RaceResult) => boolean
}

export async function raceOverRevisions({ forMs, changesLeader, isDecided }: RaceOptions): Promise<RaceResult> {
  const servers = await NatsServer.startCluster()
  const connections: NatsConnection[] = []
  const open = async (server: NatsServer) => {
    const reconnect = { reconnectTimeWait: 50, maxReconnectAttempts: -1, pingInterval: 1_000, maxPingOut: 2 }
    const connection = await connect({ servers: server.url, ...reconnect })
    connections.push(connection)
    return connection
  }
  const kvOf = (connection: NatsConnection) => new Kvm(jetstream(connection, { timeout: 1_000 }))
  try {
    const control = await Promise.all(servers.map(open))
    const version = control[0]?.info?.version ?? ''
    const found: RaceResult = { version, rounds: 0, leaderChanges: 0, severalWinners: 0, lost: 0, forks: 0 }
    const options = { replicas: 3, history: 64 }
    await waitUntil('the bucket', () =>
      kvOf(control[0] as NatsConnection)
        .create(BUCKET, options)
        .catch(() => undefined),
    )
    const writers: KV[] = []
    for (const server of servers)
      for (let i = 0; i < WRITERS_PER_SERVER; i++) writers.push(await kvOf(await open(server)).open(BUCKET))

    const untilMs = systemClock.monoMs() + forMs
    const isOver = () => systemClock.monoMs() > untilMs || isDecided?.(found) === true
    const cluster = new Leaders(servers, control)
    const changing = changesLeader ? cluster.changeUntil(isOver, found) : undefined
    const confirmed = new Map<string, Write[]>()
    while (!isOver()) {
      const key = `k${confirmed.size}`
      confirmed.set(key, await race(writers, key, isOver, found))
    }
    await changing
    await cluster.readFromEach(async (kv) => {
      for (const [key, writes] of confirmed) check(await logOnceServed(kv, key), writes, found)
    })
    return found
  } finally {
    for (const connection of connections) await connection.close().catch(() => {})
    await Promise.all(servers.map((server) => server.stop()))
  }
}

/**
 * All writers write over the newest revision at the same moment, again and again. Gives the writes that were confirmed.
 */
async function race(writers: readonly KV[], key: string, isOver: () => boolean, found: RaceResult): Promise<Write[]> {
  const confirmed: Write[] = []
  let over = 0
  for (let round = 0; round < ROUNDS_PER_KEY && !isOver(); round++) {
    const reported = await Promise.all(
      writers.map(async (kv, i): Promise<Write[]> => {
        const by = `${round}.${i}`
        const revision = await kv.put(key, JSON.stringify({ over, by }), { previousSeq: over }).catch(() => 0)
        return revision === 0 ? [] : [{ revision, over, by }]
      }),
    )
    const winners = reported.flat()
    confirmed.push(...winners)
    found.rounds++
    if (winners.length > 1) found.severalWinners++
    // Without a winner a write whose reply was lost may have been applied.
    over = winners[0]?.revision ?? (await newest(writers, key)) ?? over
  }
  return confirmed
}

async function newest(writers: readonly KV[], key: string): Promise<number | undefined> {
  for (const kv of writers) {
    const entry = await kv.get(key).catch(() => undefined)
    if (entry !== undefined) return entry?.revision ?? 0
  }
  return undefined
}

/** A server that has just become the leader is reported as such before it responds to every request. */
function logOnceServed(kv: KV, key: string): Promise<Write[]> {
  const unlessTimedOut = (error: unknown) => (error instanceof TimeoutError ? undefined : Promise.reject(error))
  return waitUntil('the log of the new leader', () => logOf(kv, key).catch(unlessTimedOut))
}

async function logOf(kv: KV, key: string): Promise<Write[]> {
  const log: Write[] = []
  for await (const entry of await kv.history({ key })) {
    const { over, by } = entry.json<{ over: number; by: string }>()
    log.push({ revision: entry.revision, over, by })
  }
  return log
}

/** Each write has to be over the one before it, and each confirmed write has to be there. */
function check(log: readonly Write[], confirmed: readonly Write[], found: RaceResult): void {
  for (const [i, write] of log.entries()) if (write.over !== (log[i - 1]?.revision ?? 0)) found.forks++
  const has = new Set(log.map(({ revision, by }) => `${revision} ${by}`))
  for (const { revision, by } of confirmed) if (!has.has(`${revision} ${by}`)) found.lost++
}

/** The leader of the bucket's stream, and how it loses that part. */
class Leaders {
  readonly #servers: readonly NatsServer[]
  readonly #control: readonly NatsConnection[]

  constructor(servers: readonly NatsServer[], control: readonly NatsConnection[]) {
    this.#servers = servers
    this.#control = control
  }

  /** Asks the JetStream API through each server until one answers. */
  async #ask(what: string, timeout = 500): Promise<Record<string, unknown> | undefined> {
    for (const connection of this.#control) {
      const answer = await connection.request(`$JS.API.STREAM.${what}.${STREAM}`, '', { timeout }).catch(() => null)
      const said = answer?.json<Record<string, unknown>>()
      if (said !== undefined && said.error === undefined) return said
    }
    return undefined
  }

  async #leader(): Promise<NatsServer | undefined> {
    const cluster = (await this.#ask('INFO'))?.cluster as { leader?: string } | undefined
    return this.#servers.find(({ port }) => `n${port}` === cluster?.leader)
  }

  async #other(before: NatsServer): Promise<void> {
    await waitUntil('another leader', async () => {
      const now = await this.#leader()
      return now !== undefined && now !== before
    })
  }

  async #stepDown(): Promise<void> {
    const before = await waitUntil('a leader', () => this.#leader())
    // A repeat after a timeout would depose the next leader too, and the former one could return.
    await waitUntil('the step down', () => this.#ask('LEADER.STEPDOWN', 5_000))
    await this.#other(before)
  }

  async changeUntil(isOver: () => boolean, found: RaceResult): Promise<void> {
    const ways = [
      async (before: NatsServer) => {
        await before.kill()
        await this.#other(before)
        await before.startProcess()
      },
      async (before: NatsServer) => {
        await before.freeze()
        try {
          await this.#other(before)
        } finally {
          before.thaw()
        }
      },
    ]
    for (let turn = 0; !isOver(); turn++) {
      const rounds = found.rounds
      await waitUntil('rounds under this leader', () => isOver() || found.rounds >= rounds + ROUNDS_PER_LEADER)
      const way = turn % 8 === 7 ? ways[(turn >> 3) % 2] : undefined
      if (way === undefined) await this.#stepDown()
      else await way(await waitUntil('a leader', () => this.#leader()))
      found.leaderChanges++
    }
  }

  /** Reads the bucket while each server leads it: replicas may differ. */
  async readFromEach(read: (kv: KV) => Promise<void>): Promise<void> {
    const left = new Set(this.#servers)
    await waitUntil('a leadership of each server', async () => {
      const leader = await waitUntil('a leader', () => this.#leader())
      if (left.delete(leader)) {
        const connection = this.#control[this.#servers.indexOf(leader)] as NatsConnection
        await read(await new Kvm(connection).open(BUCKET))
      }
      if (left.size > 0) await this.#stepDown()
      return left.size === 0
    })
  }
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const forMs = Number(process.argv[2] ?? 60) * 1_000
  raceOverRevisions({ forMs, changesLeader: true }).then((found) => console.log(JSON.stringify(found)))
}
