// The transactions on one pool: holders with increasing tokens, and ordinary transactions as their neighbours.
import { EventEmitter, once } from 'node:events'
import { systemClock } from '../../../src/core/clock.js'
import { sleep } from '../../../src/core/sleep.js'
import { onceInTransaction } from '../../../src/idempotency/index.js'
import { runNestedWrite } from '../../stores/shared/sql/prisma.js'
import type { Client, Work } from './clients.js'
import type { Database } from './engines.js'
import type { Outcomes } from './violations.js'

export type EntryPoint = 'fence.transaction' | 'admit' | 'onceInTransaction' | 'no fence'

/** Returns a random whole number below `limit`. */
export type RandomInt = (limit: number) => number

/** The state of a scenario, which outlasts its pools. */
export interface ScenarioState {
  readonly database: Database
  readonly name: string
  readonly entrance: EntryPoint
  readonly holders: Outcomes
  readonly neighbours: Outcomes
  /** The tokens of the holders whose connections `disconnectHolders` has closed. */
  readonly disconnected: number[]
  lastToken: number
  lastResource: number
  /** Each loop gets its own generator, so that it does not take the numbers of another. */
  createRandomInt(): RandomInt
}

const HOLDERS = 4
/** Fewer than the pool's connections, because neighbours wait for the holders. */
const NEIGHBOURS = 3
const RESOURCES = 2
const PAUSE_MAX_MS = 15
/** Long enough for the pool to replace a neighbour's connection, and to lend it to a holder. */
const AWAITED_WRITES_MAX = 24

/** Varies the order of statements. No verdict depends on its length. */
const pause = (choose: RandomInt): Promise<void> => sleep(systemClock, choose(PAUSE_MAX_MS))

export class Traffic {
  /** Explains why the holders make no progress. */
  lastError: unknown
  readonly #run: ScenarioState
  readonly #client: Client
  readonly #firstResource: number
  readonly #holders = new EventEmitter().setMaxListeners(0)
  readonly #loops: Promise<void>[] = []
  #isStopped = false
  #holdersToDisconnect = 0
  /** How long the latest resolved holder took. Prisma's timeouts are shorter, on a machine of any speed. */
  #lastCallMs = 0

  constructor(run: ScenarioState, client: Client) {
    this.#run = run
    this.#client = client
    // A transaction that hangs in the previous pool can still lock that pool's resources.
    this.#firstResource = run.lastResource + 1
    run.lastResource += RESOURCES
    for (let i = 0; i < HOLDERS; i++) this.#loops.push(this.#repeat((choose) => this.#holder(choose)))
    for (let i = 0; i < NEIGHBOURS; i++) this.#loops.push(this.#repeat((choose) => this.#neighbour(choose)))
  }

  /** Resolves when all transactions have ended. */
  async stop(): Promise<void> {
    this.#isStopped = true
    this.#holders.emit('write') // Wakes the neighbours.
    await Promise.all(this.#loops)
  }

  /** On Postgres, closes the connections of the next holders before they call Holdfast. Returns `count`. */
  disconnectHolders(count: number): number {
    this.#holdersToDisconnect = count
    return count
  }

  async #repeat(transaction: (choose: RandomInt) => Promise<void>): Promise<void> {
    const choose = this.#run.createRandomInt()
    while (!this.#isStopped) {
      await transaction(choose).catch((error: unknown) => {
        this.lastError = error
      })
      await pause(choose)
    }
  }

  async #holder(choose: RandomInt): Promise<void> {
    const outcomes = this.#run.holders
    const token = ++this.#run.lastToken
    const resource = this.#firstResource + choose(RESOURCES)
    const usesSavepoint = choose(2) === 0
    const isNested = this.#client.prisma !== undefined && choose(2) === 0
    const throws = choose(8) === 0
    const write = async (tx: never, part: number): Promise<void> => {
      await this.#insert(tx, `${resource}, ${token}, ${part}`)
      this.#holders.emit('write')
      await pause(choose)
    }
    await pause(choose) // A newer token can overtake this one.
    const startMs = performance.now()
    await this.#enter(choose, resource, token, async (tx) => {
      if (isNested) await runNestedWrite(tx, token, resource)
      else {
        await write(tx, 1)
        await (usesSavepoint ? this.#savepoint(tx, (inner) => write(inner, 2)) : write(tx, 2))
        await write(tx, 3)
      }
      if (!throws) return
      outcomes.thrown.push(token)
      throw new Error('the holder gives up')
    })
    outcomes.resolved.push(token)
    this.#lastCallMs = performance.now() - startMs
  }

  #enter(choose: RandomInt, resource: number, token: number, work: Work): Promise<unknown> {
    const { fence, records } = this.#run.database
    const { pool } = this.#client
    const transaction = (use: Work) =>
      this.#transaction(choose, (tx) => this.#beforeCheck(choose, tx, token).then(() => use(tx)))
    const grant = { key: `${this.#run.name}:${resource}`, token, claim: `claim ${token}`, holder: 'test' }
    switch (this.#run.entrance) {
      case 'fence.transaction':
        return fence.transaction(pool as never, grant, work)
      case 'admit':
        return transaction((tx) => fence.admit(tx, grant).then(() => work(tx)))
      case 'onceInTransaction': {
        const request = { key: grant.claim, fingerprint: 'same' }
        const attempt = () => transaction((tx) => onceInTransaction(tx, records, request, () => work(tx)))
        return attempt().catch((error) => (this.#run.disconnected.includes(token) ? Promise.reject(error) : attempt()))
      }
      case 'no fence':
        return transaction(work)
    }
  }

  #transaction(choose: RandomInt, work: Work): Promise<unknown> {
    const { prisma, transaction } = this.#client
    if (prisma === undefined || choose(2) === 0) return transaction(work)
    return prisma.$transaction(work, { timeout: 1 + choose(this.#lastCallMs) })
  }

  /** A holder awaits something else in its transaction first, and can lose its connection meanwhile. */
  async #beforeCheck(choose: RandomInt, tx: never, token: number): Promise<void> {
    if (this.#holdersToDisconnect > 0) {
      this.#holdersToDisconnect--
      const [{ pid }] = (await this.#client.run(tx, 'select pg_backend_pid() as pid')) as [{ pid: number }]
      await this.#run.database.kill(pid)
      this.#run.disconnected.push(token)
      await this.#awaitWrites(1 + choose(AWAITED_WRITES_MAX))
    }
    await pause(choose)
  }

  /** On a machine of any speed, the caller continues in the middle of a holder's transaction. */
  async #awaitWrites(count: number): Promise<void> {
    for (let i = 0; i < count && !this.#isStopped; i++) await once(this.#holders, 'write')
  }

  /** Stays idle in its transaction, as during an HTTP call, and then ends in one of several ways. */
  async #neighbour(choose: RandomInt): Promise<void> {
    const awaitedWrites = 1 + choose(AWAITED_WRITES_MAX)
    const writes: Work = (tx) => this.#insert(tx, '0, 0, 0')
    const waits: Work = (tx) => writes(tx).then(() => this.#awaitWrites(awaitedWrites))
    const throws: Work = (tx) => waits(tx).then(() => Promise.reject(new Error('the neighbour gives up')))
    const undoesSavepoint: Work = (tx) => this.#savepoint(tx, throws).catch(() => {})
    const ways: Work[] = [
      waits,
      throws,
      undoesSavepoint,
      (tx) => waits(tx).then(() => writes(tx)),
      (tx) => waits(tx).then(() => this.#insert(tx, '0, 0, no_such_column')),
      (tx) => waits(tx).then(() => undoesSavepoint(tx)),
      (tx) => this.#savepoint(tx, undoesSavepoint),
    ]
    const [way, number, isSplit] = [ways[choose(ways.length)] as Work, -++this.#run.lastToken, choose(2) === 0]
    const { resolved, thrown } = this.#run.neighbours
    const writeRest: Work = (tx) => this.#insert(tx, `0, ${number}, 2`, `0, ${number}, 3`)
    await this.#transaction(choose, async (tx) => {
      await this.#insert(tx, `0, ${number}, 1`)
      if (!isSplit) await writeRest(tx)
      await way(tx).catch((error: unknown) => {
        thrown.push(number)
        throw error
      })
      if (isSplit) await writeRest(tx)
    })
    resolved.push(number)
  }

  #insert(tx: never, ...rows: string[]): Promise<unknown> {
    return this.#client.run(tx, `insert into writes (resource, token, part) values (${rows.join('), (')})`)
  }

  async #savepoint(tx: never, work: Work): Promise<unknown> {
    const { savepoint, run } = this.#client
    if (savepoint !== undefined) return savepoint(tx, work)
    // Prisma prepares each statement, and MySQL itself cannot prepare this one. Such a call fails halfway.
    await run(tx, 'savepoint nested')
    try {
      return await work(tx)
    } catch (error) {
      await run(tx, 'rollback to savepoint nested')
      throw error
    }
  }
}
