// Runs two kinds of transactions on one pool. A holder writes through Holdfast, with a token that rises from call to
// call. A neighbour is an ordinary transaction of the application, which only shares the pool with the holders.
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
  readonly entryPoint: EntryPoint
  readonly holders: Outcomes
  readonly neighbours: Outcomes
  /** The tokens of the holders whose connections `disconnectHolders` has closed. */
  readonly disconnected: number[]
  lastToken: number
  lastResource: number
  /** Each loop gets its own generator, so that its random numbers do not depend on the other loops. */
  createRandomInt(): RandomInt
}

const HOLDERS = 4
/** Fewer than the pool's connections, because neighbours wait for the holders. */
const NEIGHBOURS = 3
const RESOURCES = 2
const PAUSE_MAX_MS = 15
/** Long enough for the pool to replace a neighbour's connection, and to lend it to a holder. */
const AWAITED_WRITES_MAX = 24

/** Varies the order of statements. No check depends on the length of the pause. */
const pause = (randomInt: RandomInt): Promise<void> => sleep(systemClock, randomInt(PAUSE_MAX_MS))

export class Traffic {
  /** Explains why the holders make no progress. */
  lastError: unknown
  readonly #state: ScenarioState
  readonly #client: Client
  readonly #firstResource: number
  /** Emits `write` after each write of a holder. */
  readonly #holderEvents = new EventEmitter().setMaxListeners(0)
  readonly #loops: Promise<void>[] = []
  #isStopped = false
  #holdersToDisconnect = 0
  /** How long the latest resolved holder took. Prisma's timeouts are set below this, to suit a machine of any speed. */
  #lastCallMs = 0

  constructor(state: ScenarioState, client: Client) {
    this.#state = state
    this.#client = client
    // A transaction that hangs in the previous pool can still lock that pool's resources.
    this.#firstResource = state.lastResource + 1
    state.lastResource += RESOURCES

    for (let i = 0; i < HOLDERS; i++) this.#loops.push(this.#repeat((randomInt) => this.#runHolder(randomInt)))
    for (let i = 0; i < NEIGHBOURS; i++) this.#loops.push(this.#repeat((randomInt) => this.#runNeighbour(randomInt)))
  }

  /** Resolves when all transactions have ended. */
  async stop(): Promise<void> {
    this.#isStopped = true
    this.#holderEvents.emit('write') // Wakes the neighbours.
    await Promise.all(this.#loops)
  }

  /** On Postgres, closes the connections of the next holders before they call Holdfast. Returns `count`. */
  disconnectHolders(count: number): number {
    this.#holdersToDisconnect = count
    return count
  }

  async #repeat(transaction: (randomInt: RandomInt) => Promise<void>): Promise<void> {
    const randomInt = this.#state.createRandomInt()
    while (!this.#isStopped) {
      await transaction(randomInt).catch((error: unknown) => {
        this.lastError = error
      })
      await pause(randomInt)
    }
  }

  async #runHolder(randomInt: RandomInt): Promise<void> {
    const outcomes = this.#state.holders
    const token = ++this.#state.lastToken
    const resource = this.#firstResource + randomInt(RESOURCES)
    const usesSavepoint = randomInt(2) === 0
    const isNested = this.#client.prisma !== undefined && randomInt(2) === 0
    const shouldThrow = randomInt(8) === 0
    const write = async (tx: never, part: number): Promise<void> => {
      await this.#insert(tx, `${resource}, ${token}, ${part}`)
      this.#holderEvents.emit('write')
      await pause(randomInt)
    }

    await pause(randomInt) // A newer token can overtake this one.
    const startMs = performance.now()
    await this.#callEntryPoint(randomInt, resource, token, async (tx) => {
      if (isNested) await runNestedWrite(tx, token, resource)
      else {
        await write(tx, 1)
        await (usesSavepoint ? this.#savepoint(tx, (inner) => write(inner, 2)) : write(tx, 2))
        await write(tx, 3)
      }
      if (!shouldThrow) return
      outcomes.thrown.push(token)
      throw new Error('the holder gives up')
    })

    outcomes.resolved.push(token)
    this.#lastCallMs = performance.now() - startMs
  }

  #callEntryPoint(randomInt: RandomInt, resource: number, token: number, work: Work): Promise<unknown> {
    const { fence, records } = this.#state.database
    const { pool } = this.#client
    const transaction = (body: Work) =>
      this.#transaction(randomInt, (tx) => this.#beforeCheck(randomInt, tx, token).then(() => body(tx)))
    const grant = { key: `${this.#state.name}:${resource}`, token, claim: `claim ${token}`, holder: 'test' }

    switch (this.#state.entryPoint) {
      case 'fence.transaction':
        return fence.transaction(pool as never, grant, work)
      case 'admit':
        return transaction((tx) => fence.admit(tx, grant).then(() => work(tx)))
      case 'onceInTransaction': {
        const request = { key: grant.claim, fingerprint: 'same' }
        const attempt = () => transaction((tx) => onceInTransaction(tx, records, request, () => work(tx)))
        // Retry once, unless the test has closed this holder's connection on purpose.
        return attempt().catch((error) =>
          this.#state.disconnected.includes(token) ? Promise.reject(error) : attempt(),
        )
      }
      case 'no fence':
        return transaction(work)
    }
  }

  /** With Prisma, half of the transactions get a short timeout. */
  #transaction(randomInt: RandomInt, work: Work): Promise<unknown> {
    const { prisma, transaction } = this.#client
    if (prisma === undefined || randomInt(2) === 0) return transaction(work)
    return prisma.$transaction(work, { timeout: 1 + randomInt(this.#lastCallMs) })
  }

  /** Before it calls Holdfast, a holder awaits something else in its transaction, and can lose its connection. */
  async #beforeCheck(randomInt: RandomInt, tx: never, token: number): Promise<void> {
    if (this.#holdersToDisconnect > 0) {
      this.#holdersToDisconnect--
      const [{ pid }] = (await this.#client.run(tx, 'select pg_backend_pid() as pid')) as [{ pid: number }]
      await this.#state.database.kill(pid)
      this.#state.disconnected.push(token)
      await this.#awaitHolderWrites(1 + randomInt(AWAITED_WRITES_MAX))
    }
    await pause(randomInt)
  }

  /** Waits for writes rather than for a time, so that the caller always resumes during a holder's transaction. */
  async #awaitHolderWrites(count: number): Promise<void> {
    for (let i = 0; i < count && !this.#isStopped; i++) await once(this.#holderEvents, 'write')
  }

  /** Stays idle in its transaction, as during an HTTP call, and then ends in one of several ways. */
  async #runNeighbour(randomInt: RandomInt): Promise<void> {
    const awaitedWrites = 1 + randomInt(AWAITED_WRITES_MAX)
    // Rows with the token 0 are not checked.
    const writeFiller: Work = (tx) => this.#insert(tx, '0, 0, 0')
    const idle: Work = (tx) => writeFiller(tx).then(() => this.#awaitHolderWrites(awaitedWrites))
    const idleThenThrow: Work = (tx) => idle(tx).then(() => Promise.reject(new Error('the neighbour gives up')))
    const rollBackSavepoint: Work = (tx) => this.#savepoint(tx, idleThenThrow).catch(() => {})
    const behaviours: Work[] = [
      idle,
      idleThenThrow,
      rollBackSavepoint,
      (tx) => idle(tx).then(() => writeFiller(tx)),
      (tx) => idle(tx).then(() => this.#insert(tx, '0, 0, no_such_column')),
      (tx) => idle(tx).then(() => rollBackSavepoint(tx)),
      (tx) => this.#savepoint(tx, rollBackSavepoint),
    ]

    const behaviour = behaviours[randomInt(behaviours.length)] as Work
    const negativeToken = -++this.#state.lastToken
    const isSplit = randomInt(2) === 0
    const { resolved, thrown } = this.#state.neighbours
    const writeLastParts: Work = (tx) => this.#insert(tx, `0, ${negativeToken}, 2`, `0, ${negativeToken}, 3`)

    await this.#transaction(randomInt, async (tx) => {
      await this.#insert(tx, `0, ${negativeToken}, 1`)
      if (!isSplit) await writeLastParts(tx)
      await behaviour(tx).catch((error: unknown) => {
        thrown.push(negativeToken)
        throw error
      })
      if (isSplit) await writeLastParts(tx)
    })
    resolved.push(negativeToken)
  }

  /** Each row is SQL text for `resource, token, part`. */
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
