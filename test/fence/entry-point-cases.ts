// The tests of guarantee G7 that run for every entry point of a fence: `fence.transaction`, and `admit` with each
// driver and ORM. Most stall a holder inside its transaction, and check what happens to it and to the next holder.
import { beforeAll, describe, expect, it } from 'vitest'
import { InvalidArgumentError, StaleTokenError } from '../../src/core/errors.js'
import { type FenceEvent, IDLE_LIMIT_OPTION } from '../../src/fence/wait-monitor.js'
import type { Grant } from '../../src/protocol/contract.js'
import { realSleep, waitUntil } from '../servers/waiting.js'

export interface Fence {
  install(db: never): Promise<void>
  admit(tx: never, grant: Grant | readonly Grant[]): Promise<void>
  transaction(pool: never, grant: Grant, work: (tx: never) => Promise<unknown>): Promise<unknown>
}

/** `write` inserts a row into `notes`. */
export type Work = (tx: never, write: (id: string) => PromiseLike<unknown>) => Promise<unknown>

export interface Client {
  /** Opens a transaction without a fence. */
  transaction(work: Work): Promise<unknown>
  /** Set for the entry point `fence.transaction`. */
  readonly pool?: unknown
  close(): unknown
}

export interface Engine {
  createFence(options: { concurrent?: boolean; onEvent(event: FenceEvent): void }): Fence
  install(fence: Fence): Promise<void>
  /** Runs a statement in a transaction of any client, and returns its first cell as a string. */
  queryValue(tx: never, sql: string): Promise<string | undefined>
  /** A query for the server's id of the connection. */
  readonly connectionIdSql: string
  /** Closes a connection, and waits until it is gone. */
  killConnection(connection: number): Promise<unknown>
  /** Whether `notes` has this row, as another connection sees it. */
  hasNote(id: string): Promise<boolean>
  /** Opens the plain driver, as the usual user or as one that may use only the tables. */
  driver(options?: { readonly user?: 'first' | 'second'; readonly max?: number }): Client
  /** A check that takes only the row lock, as `fence.statement` does. */
  admitWithRowLock(tx: never, grant: Grant): Promise<unknown>
  /** Statements that limit the transaction's lock waits to 3 s, each with the message of its error. */
  readonly lockTimeoutStatements: readonly (readonly [sql: string, message: RegExp])[]
  /** A query for the lock timeout. */
  readonly lockTimeoutSql: string
  /** Set if a check that begins during the holder's first commit can lock exclusively. Awaits `count` lock waits. */
  waitForLockWaits?(count: number): Promise<unknown>
  /** Whether `admit` outside a transaction may raise the token before it rejects. */
  readonly raisesTokenOutsideTransaction?: boolean
  /** Set if only the server ends a frozen `fence.transaction`. Returns a statement that shortens its idle limit. */
  idleLimitSql?(ms: number): string
}

/** As big as the tokens of real stores. The next token differs in several digits. */
const BASE_TOKEN = 2 ** 50 - 1
/** The idle limit of the cases about idle transactions. The others keep the real limit. */
const IDLE_MS = 2_000
/** By the time it reports such a long wait, the waiter has had time to find its blockers past the idle limit. */
const OVERDUE_MS = IDLE_MS + 3_000
/** The timeout of a slow case. As an idle limit, it is never reached. */
const SLOW_MS = 150_000

let fixtureCount = 0

/** A promise with its `resolve`. */
function resolvable<T = void>() {
  let resolve: (value: T) => void = () => {}
  return Object.assign(new Promise<T>((resolvePromise) => (resolve = resolvePromise)), { resolve })
}

/** A new key, with a fence whose events are collected. Holders are numbered: a higher number has a higher token. */
function createFixture(
  engine: Engine,
  client: Client,
  { concurrent = false, idleMs = undefined as number | undefined } = {},
) {
  const fixtureId = ++fixtureCount
  // The key has characters that are special in SQL or to a driver.
  const key = `entrance ${fixtureId} '?$1 "ü\\`
  const events: FenceEvent[] = []
  const options = { concurrent, onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: idleMs }
  const fence = engine.createFence(options)

  const grantFor = (holder: number): Grant => ({
    key,
    token: BASE_TOKEN + holder,
    claim: `claim ${holder}`,
    holder: 'a test',
  })
  const noteId = (name: string) => `${fixtureId} ${name}`

  /** Runs `work` in a fenced transaction of `holder`, through the client's entry point. */
  const runFenced = (holder: number, work: Work = async () => {}, through = client): Promise<unknown> =>
    through.pool === undefined
      ? through.transaction((tx, write) => fence.admit(tx, grantFor(holder)).then(() => work(tx, write)))
      : fence.transaction(through.pool as never, grantFor(holder), (tx) =>
          work(tx, (id) => engine.queryValue(tx, `insert into notes (id) values ('${id}')`)),
        )

  /** Opens a transaction that stays idle until `resume`, and then writes the note `late`. */
  async function stall(runTransaction: (work: Work) => Promise<unknown>, lastStatement?: string) {
    const stalledConnection = resolvable<number>()
    const resumed = resolvable()
    const writeSettled = resolvable()
    const outcome = runTransaction(async (tx, write) => {
      const id = Number(await engine.queryValue(tx, engine.connectionIdSql))
      if (lastStatement !== undefined) await engine.queryValue(tx, lastStatement)
      stalledConnection.resolve(id)
      await resumed
      await (async () => write(noteId('late')))().finally(writeSettled.resolve)
    })

    // The race rejects if the transaction fails before it stalls.
    const connection = await Promise.race([stalledConnection, outcome as Promise<never>])
    return {
      connection,
      /** Resolves with the outcomes of the transaction and its write, such as `rejected, not written`. */
      async resume() {
        resumed.resolve()
        const [{ status }] = await Promise.allSettled([outcome, writeSettled])
        return `${status}, ${(await engine.hasNote(noteId('late'))) ? 'written' : 'not written'}`
      },
    }
  }

  /** With `connection`, waits for a report that names it, since a report can precede the inspection that finds it. */
  const waitForReport = (because: string, afterMs = 0, connection?: number) =>
    waitUntil(
      `a report of ${because}`,
      () =>
        events.find(
          (event) =>
            event.type === 'fence-blocked' &&
            event.because === because &&
            event.blockedMs >= afterMs &&
            (connection === undefined || event.connections.includes(connection)),
        ),
      SLOW_MS,
    )

  return { events, fence, grantFor, noteId, runFenced, stall, waitForReport }
}

/** Returns a function that closes the clients. */
export function defineEntryPointTests(
  engine: Engine,
  entryPoints: Record<string, () => Client | Promise<Client>>,
): () => unknown {
  const clients = new Map<string, Client>()
  const clientsToClose: Client[] = []
  const openDriver: Engine['driver'] = (options) => {
    const client = engine.driver(options)
    clientsToClose.push(client)
    return client
  }
  /** Cases that wait for seconds. They all start before the first of them is awaited. */
  const slowCases: [title: string, run: () => Promise<unknown>][] = []

  beforeAll(async () => {
    await engine.install(engine.createFence({ onEvent() {} }))
    for (const [name, open] of Object.entries(entryPoints)) clients.set(name, await open())
    clientsToClose.push(...clients.values())
  })

  for (const name of Object.keys(entryPoints)) {
    const client = () => clients.get(name) as Client
    const isAdmit = !name.startsWith('fence.transaction')

    it(`${name}: a stale write is rejected after the old holder's connection was closed`, async () => {
      const { runFenced, stall, noteId } = createFixture(engine, client(), { concurrent: true })
      const oldHolder = await stall((work) => runFenced(1, work))

      await engine.killConnection(oldHolder.connection)
      // These concurrent transactions make the pool replace the closed connection.
      await Promise.all(Array.from({ length: 12 }, (_, i) => runFenced(2, async (_tx, write) => write(noteId(`${i}`)))))

      expect(await oldHolder.resume()).toBe('rejected, not written')
      await expect(runFenced(1)).rejects.toBeInstanceOf(StaleTokenError)
    })

    it(`${name}: with concurrent, a holder's transactions overlap once the first has committed`, async () => {
      const { runFenced } = createFixture(engine, client(), { concurrent: true })
      const allAdmitted = resolvable()
      let admittedCount = 0
      // The first to be admitted raises the token and commits. The other three stay open until all are admitted.
      const waitForOthers = async () => {
        if (++admittedCount === 4) allAdmitted.resolve()
        await (admittedCount > 1 ? allAdmitted : isAdmit && engine.waitForLockWaits?.(3))
      }

      // Both of these would hang if the transactions ran one after another.
      await Promise.all([1, 2, 3, 4].map(() => runFenced(1, waitForOthers)))
      await runFenced(1, () => runFenced(1))
    })

    slowCases.push([
      `${name}: a frozen holder's transaction is ended after the idle limit, and its stale write is rejected`,
      async () => {
        const { runFenced, stall, noteId, events } = createFixture(engine, client(), { idleMs: IDLE_MS })
        const serverIdleLimitSql = isAdmit ? undefined : engine.idleLimitSql?.(IDLE_MS)
        const startMs = performance.now()
        const oldHolder = await stall((work) => runFenced(1, work), serverIdleLimitSql)

        await runFenced(2, async (_tx, write) => write(noteId('next')))

        expect(performance.now() - startMs).toBeGreaterThanOrEqual(IDLE_MS)
        expect(await oldHolder.resume()).toBe('rejected, not written')
        expect(await engine.hasNote(noteId('next'))).toBe(true)

        // The fence reports only the transactions that it ends itself.
        const endedEvent = expect.objectContaining({ type: 'transaction-ended', connection: oldHolder.connection })
        if (serverIdleLimitSql === undefined) expect(events).toContainEqual(endedEvent)
      },
    ])
    if (!isAdmit) continue

    slowCases.push([
      `${name}: a holder waits for its own idle transaction without ending it, and the report advises concurrent`,
      async () => {
        const { runFenced, stall, waitForReport } = createFixture(engine, client(), { idleMs: IDLE_MS })
        await runFenced(1)
        const first = await stall((work) => runFenced(1, work))

        const second = runFenced(1)

        expect(await waitForReport('own-transaction', OVERDUE_MS)).toMatchObject({
          connections: [first.connection],
          advice: expect.stringContaining('concurrent: true'),
        })
        expect(await first.resume()).toBe('fulfilled, written')
        await second
      },
    ])
  }

  it('admit rejects an object that opens a transaction for each statement', async () => {
    const client = openDriver()
    const { fence, runFenced, grantFor } = createFixture(engine, client)
    const query = (...values: unknown[]) =>
      client.transaction((tx) => (tx as { query(...values: unknown[]): Promise<unknown> }).query(...values))

    // Holder 3 meets a new resource, holder 4 has a new token, and holder 1 has a stale token.
    for (const holder of [3, 4, 1]) {
      const error = await fence.admit({ query } as never, grantFor(holder)).catch((reason: unknown) => reason)
      expect(error).toBeInstanceOf(InvalidArgumentError)
      expect((error as Error).message).toContain('pass a tx of the unwrapped client')

      // Holder 2 would be stale if the rejected call had raised the token.
      if (!engine.raisesTokenOutsideTransaction) await runFenced(2)
    }
  })

  it('one transaction admits many resources, in concurrent calls or in one array', async () => {
    const client = openDriver()
    const { fence, grantFor } = createFixture(engine, client)
    const manyGrants = (holder: number) =>
      Array.from({ length: 70 }, (_, i) => ({ ...grantFor(holder), key: `${grantFor(holder).key} ${i}` }))

    await client.transaction((tx) => Promise.all(manyGrants(2).map((grant) => fence.admit(tx, grant))))
    await client.transaction((tx) => fence.admit(tx, manyGrants(3)))

    // Even the last resource has the new token.
    const staleTransaction = client.transaction((tx) => fence.admit(tx, manyGrants(2).slice(-1)))
    await expect(staleTransaction).rejects.toBeInstanceOf(StaleTokenError)
  })

  it("with concurrent, a holder's transactions are admitted after its first one has rolled back", async () => {
    const { runFenced } = createFixture(engine, openDriver(), { concurrent: true })
    await runFenced(1)

    await expect(runFenced(2, () => Promise.reject(new Error('mine')))).rejects.toThrow('mine')

    await Promise.all([1, 2, 3, 4].map(() => runFenced(2)))
  })

  slowCases.push(
    [
      "the wait for an earlier holder's transaction is reported with its connection",
      async () => {
        const { runFenced, stall, waitForReport } = createFixture(engine, openDriver(), { idleMs: SLOW_MS })
        const oldHolder = await stall((work) => runFenced(1, work))

        const nextHolder = runFenced(2)

        expect(await waitForReport('earlier-holder')).toMatchObject({ connections: [oldHolder.connection] })
        expect(await oldHolder.resume()).toBe('fulfilled, written')
        await nextHolder
      },
    ],
    [
      'a transaction with only the row lock is reported but not ended, and a connection that has left the fence stays open',
      async () => {
        const client = openDriver()
        const singleConnection = openDriver({ max: 1 })
        const { runFenced, stall, grantFor, waitForReport, events } = createFixture(engine, client, { idleMs: IDLE_MS })

        // This connection once had a lower token for the resource, and is now idle in a transaction on another one.
        await runFenced(0, undefined, singleConnection)
        const otherResource = createFixture(engine, singleConnection)
        const unrelated = await otherResource.stall((work) => otherResource.runFenced(0, work))

        const legacyHolder = await stall((work) =>
          client.transaction((tx, write) => engine.admitWithRowLock(tx, grantFor(1)).then(() => work(tx, write))),
        )
        const nextHolder = runFenced(2)
        expect(await waitForReport('other-transaction', OVERDUE_MS, legacyHolder.connection)).toMatchObject({
          connections: expect.arrayContaining([legacyHolder.connection]),
        })

        // The waiter delays no other resource.
        for (let i = 0; i < 5; i++) await createFixture(engine, client).runFenced(1)

        expect(await legacyHolder.resume()).toBe('fulfilled, written')
        expect(await unrelated.resume()).toBe('fulfilled, written')
        await nextHolder
        await expect(client.transaction((tx) => engine.admitWithRowLock(tx, grantFor(1)))).rejects.toThrow(
          StaleTokenError,
        )
        expect(events.filter(({ type }) => type === 'transaction-ended')).toEqual([])
      },
    ],
    [
      'transactions that join a long lock queue through different fences are all admitted',
      async () => {
        const client = openDriver()
        const { runFenced, stall, grantFor } = createFixture(engine, client)
        const first = await stall((work) => runFenced(1, work))

        // Each fence stands for another process. One waiter joins the queue, and three more once it has waited 5 s.
        const waiters: Promise<unknown>[] = []
        for (const count of [1, 3]) {
          const fixtures = Array.from({ length: count }, () => createFixture(engine, client))
          waiters.push(...fixtures.map(({ fence }) => client.transaction((tx) => fence.admit(tx, grantFor(1)))))
          await Promise.race([
            Promise.all(waiters), // fails the test as soon as a waiter rejects
            Promise.all(fixtures.map((fixture) => fixture.waitForReport('own-transaction', 5_000))),
          ])
        }

        expect(await first.resume()).toBe('fulfilled, written')
        await Promise.all(waiters)
      },
    ],
    [
      'a stale holder does not end the idle first transaction of a newer holder',
      async () => {
        const { runFenced, stall, waitForReport } = createFixture(engine, openDriver(), { idleMs: IDLE_MS })
        await runFenced(1)
        const newerHolder = await stall((work) => runFenced(3, work))

        // Token 3 is not committed yet, so holder 2 has to wait for the lock.
        const staleOutcome = runFenced(2).catch((error: unknown) => error)
        await waitForReport('other-transaction', OVERDUE_MS)

        expect(await newerHolder.resume()).toBe('fulfilled, written')
        expect(await staleOutcome).toBeInstanceOf(StaleTokenError)
      },
    ],
    [
      "an old holder's transaction that keeps working is not ended, and the next holder reads its writes",
      async () => {
        const { runFenced, noteId, events } = createFixture(engine, openDriver(), { concurrent: true, idleMs: IDLE_MS })
        let readByNextHolder: Promise<unknown> | undefined
        await runFenced(1)

        // The old holder keeps sending statements until the next one has waited well beyond the idle limit.
        const sendTimesMs = [performance.now()]
        const oldTransaction = runFenced(1, async (tx, write) => {
          readByNextHolder = runFenced(2, (nextTx) =>
            engine.queryValue(nextTx, `select id from notes where id = '${noteId('last')}'`),
          )
          const pingAndCheckOverdue = async () => {
            sendTimesMs.push(performance.now())
            await engine.queryValue(tx, 'select 1')
            return events.some((event) => 'blockedMs' in event && event.blockedMs >= OVERDUE_MS)
          }
          await waitUntil('a long wait', pingAndCheckOverdue, SLOW_MS)
          await write(noteId('last'))
        })

        // On a machine that pauses this test for as long as the idle limit, the waiter is right to end the transaction.
        // A statement is known to have arrived only once the next one is sent, so a gap is measured across two sends.
        const hasPaused = () => sendTimesMs.some((ms, i) => (sendTimesMs[i + 2] ?? performance.now()) - ms >= IDLE_MS)
        const expectedNote = await oldTransaction.then(
          () => noteId('last'),
          (error: unknown) => (hasPaused() ? undefined : Promise.reject(error)),
        )
        expect(await readByNextHolder).toBe(expectedNote)
      },
    ],
    [
      'a database user without special privileges can end its own frozen transactions, even two that share the lock',
      async () => {
        const client = openDriver({ user: 'first' })
        const { runFenced, stall } = createFixture(engine, client, { concurrent: true, idleMs: IDLE_MS })
        await runFenced(1)
        const frozenTransactions = [
          await stall((work) => runFenced(1, work)),
          await stall((work) => runFenced(1, work)),
        ]

        await runFenced(2)

        for (const frozen of frozenTransactions) expect(await frozen.resume()).toBe('rejected, not written')
      },
    ],
    [
      'the transaction of another database user is reported with its connection, and not ended',
      async () => {
        const client = openDriver({ user: 'first' })
        const { runFenced, stall, waitForReport } = createFixture(engine, client, { idleMs: IDLE_MS })
        const oldHolder = await stall((work) => runFenced(1, work))

        const nextHolder = runFenced(2, undefined, openDriver({ user: 'second' }))

        expect(await waitForReport('not-permitted', OVERDUE_MS)).toMatchObject({ connections: [oldHolder.connection] })
        expect(await oldHolder.resume()).toBe('fulfilled, written')
        await nextHolder
      },
    ],
    [
      "with concurrent, a new holder is admitted although the old holder's long transactions keep overlapping",
      async () => {
        const { runFenced } = createFixture(engine, openDriver(), { concurrent: true })
        await runFenced(1)

        // Three staggered loops of 5 s transactions, so that the old holder always has the shared lock.
        const loopUntilRejected = async (): Promise<unknown> => {
          while (true) await runFenced(1, () => realSleep(5_000))
        }
        const loops = [0, 1_500, 3_000].map((delayMs) =>
          realSleep(delayMs)
            .then(loopUntilRejected)
            .catch((error: unknown) => error),
        )
        await realSleep(3_500)

        await runFenced(2)

        for (const error of await Promise.all(loops)) expect(error).toBeInstanceOf(StaleTokenError)
      },
    ],
    ...engine.lockTimeoutStatements.map(([sql, timeoutMessage]): (typeof slowCases)[number] => [
      `after "${sql}", a wait fails with the database's error, and a caller that retries ends a frozen transaction`,
      async () => {
        const client = openDriver()
        const { runFenced, stall, grantFor } = createFixture(engine, client)
        const oldHolder = await stall((work) => runFenced(1, work))
        const admitWithLockTimeout = ({ fence }: { fence: Fence }) =>
          client.transaction(async (tx) => {
            await engine.queryValue(tx, sql)
            const timeoutBefore = await engine.queryValue(tx, engine.lockTimeoutSql)
            await fence.admit(tx, grantFor(2))
            const timeoutAfter = await engine.queryValue(tx, engine.lockTimeoutSql)
            return timeoutBefore === timeoutAfter ? 'admitted' : 'the limit has changed'
          })

        const longIdleLimit = createFixture(engine, client, { idleMs: SLOW_MS })
        await expect(admitWithLockTimeout(longIdleLimit)).rejects.toThrow(timeoutMessage)

        const shortIdleLimit = createFixture(engine, client, { idleMs: IDLE_MS })
        let outcome: unknown
        do outcome = await admitWithLockTimeout(shortIdleLimit).catch((error: Error) => error.message)
        while (timeoutMessage.test(String(outcome)))

        expect(outcome).toBe('admitted')
        expect(await oldHolder.resume()).toBe('rejected, not written')
      },
    ]),
  )

  describe('long waits', () => {
    const runsByTitle = new Map<string, Promise<unknown>>()

    beforeAll(() => {
      for (const [title, run] of slowCases) runsByTitle.set(title, run())
      // A case can fail before its test awaits it, which must not count as an unhandled rejection.
      for (const running of runsByTitle.values()) running.catch(() => {})
    })

    for (const [title] of slowCases) it(title, () => runsByTitle.get(title), SLOW_MS)
  })

  // On Postgres, Prisma and MikroORM may never return a closed connection to their pool, and then wait for it.
  return () => Promise.race([Promise.all(clientsToClose.map((client) => client.close())), realSleep(5_000)])
}
