// One table of tests for every way into a fence: `fence.transaction`, and `admit` with each driver and ORM. Guarantee G7.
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
  /** Set for the entrance `fence.transaction`. */
  readonly pool?: unknown
  close(): unknown
}

export interface Engine {
  createFence(options: { concurrent?: boolean; onEvent(event: FenceEvent): void }): Fence
  install(fence: Fence): Promise<void>
  /** Runs a statement in a transaction of any client, and returns its first cell as text. */
  queryValue(tx: never, sql: string): Promise<string | undefined>
  /** A query for the server's id of the connection. */
  readonly connectionIdSql: string
  /** Closes a connection, and waits until it is gone. */
  killConnection(connection: number): Promise<unknown>
  /** Whether `notes` has this row, as another connection sees it. */
  hasNote(id: string): Promise<boolean>
  /** Opens the plain driver, as the usual user or as one that may use only the tables. */
  driver(options?: { readonly user?: 'first' | 'second'; readonly max?: number }): Client
  /** The check of Holdfast 0.3.0. */
  legacyAdmit(tx: never, grant: Grant): Promise<unknown>
  /** Statements that limit the transaction's lock waits to 3 s, each with the message of its error. */
  readonly lockTimeoutStatements: readonly (readonly [sql: string, message: RegExp])[]
  /** A query for the limit of lock waits. */
  readonly lockTimeoutSql: string
  /** Set if a check that begins during the holder's first commit can lock exclusively. Awaits so many lock waits. */
  waitForLockWaits?(count: number): Promise<unknown>
  /** Whether `admit` outside a transaction may raise the token before it rejects. */
  readonly raisesTokenOutsideTransaction?: boolean
  /** Set if only the server ends a frozen `fence.transaction`. Returns a statement that shortens its idle limit. */
  idleLimitSql?(ms: number): string
}

/** As big as the tokens of real stores. The next token differs in several digits. */
const TOKEN = 2 ** 50 - 1
/** The idle limit of the cases about idle transactions. The others keep the real limit. */
const IDLE_MS = 2_000
/** Before a report of such a long wait, the waiter has had time to find its blockers overdue. */
const OVERDUE_MS = IDLE_MS + 3_000
const SLOW_MS = 150_000

let names = 0

/** A promise with its `resolve`. */
function signal<T = void>() {
  let send: (value: T) => void = () => {}
  return Object.assign(new Promise<T>((resolve) => (send = resolve)), { send })
}

/** A new key, with a fence whose events are collected. */
function scene(engine: Engine, client: Client, { concurrent = false, idleMs = undefined as number | undefined } = {}) {
  const key = `entrance ${++names} '?$1 "ü\\`
  const events: FenceEvent[] = []
  const options = { concurrent, onEvent: (event: FenceEvent) => events.push(event), [IDLE_LIMIT_OPTION]: idleMs }
  const fence = engine.createFence(options)
  const grant = (n: number): Grant => ({ key, token: TOKEN + n, claim: `claim ${n}`, holder: 'a test' })
  const row = (
    (id) => (name: string) =>
      `${id} ${name}`
  )(names)
  const fenced = (n: number, work: Work = async () => {}, through = client): Promise<unknown> =>
    through.pool === undefined
      ? through.transaction((tx, write) => fence.admit(tx, grant(n)).then(() => work(tx, write)))
      : fence.transaction(through.pool as never, grant(n), (tx) =>
          work(tx, (id) => engine.queryValue(tx, `insert into notes (id) values ('${id}')`)),
        )
  /** Opens a transaction that stays idle until `resume`, and then writes the row `late`. */
  async function stall(open: (work: Work) => Promise<unknown>, lastStatement?: string) {
    const [inside, resumed, tried] = [signal<number>(), signal(), signal()]
    const outcome = open(async (tx, write) => {
      const id = Number(await engine.queryValue(tx, engine.connectionIdSql))
      if (lastStatement !== undefined) await engine.queryValue(tx, lastStatement)
      inside.send(id)
      await resumed
      await (async () => write(row('late')))().finally(tried.send)
    })
    const connection = await Promise.race([inside, outcome as Promise<never>])
    return {
      connection,
      /** Resolves with what became of the write and of its transaction. */
      async resume() {
        resumed.send()
        const [{ status }] = await Promise.allSettled([outcome, tried])
        return `${status}, ${(await engine.hasNote(row('late'))) ? 'written' : 'not written'}`
      },
    }
  }
  /** With `connection`, waits for a report that names it. An earlier report can precede the inspection that finds it. */
  const reported = (because: string, afterMs = 0, connection?: number) =>
    waitUntil(
      `a report of ${because}`,
      () =>
        events.find(
          (one) =>
            one.type === 'fence-blocked' &&
            one.because === because &&
            one.blockedMs >= afterMs &&
            (connection === undefined || one.connections.includes(connection)),
        ),
      SLOW_MS,
    )
  return { events, fence, grant, row, fenced, stall, reported }
}

/** Returns a function that closes the clients. */
export function defineEntryPointTests(
  engine: Engine,
  entrances: Record<string, () => Client | Promise<Client>>,
): () => unknown {
  const clients = new Map<string, Client>()
  const opened: Client[] = []
  const driver: Engine['driver'] = (options) => opened[opened.push(engine.driver(options)) - 1] as Client
  /** Cases that wait for seconds. They all start before the first of them is awaited. */
  const slow: [title: string, run: () => Promise<unknown>][] = []

  beforeAll(async () => {
    await engine.install(engine.createFence({ onEvent() {} }))
    for (const [name, open] of Object.entries(entrances)) clients.set(name, await open())
    opened.push(...clients.values())
  })

  for (const name of Object.keys(entrances)) {
    const client = () => clients.get(name) as Client
    const isAdmit = !name.startsWith('fence.transaction')

    it(`${name}: a late write does not land after the old holder's connection was closed`, async () => {
      const { fenced, stall, row } = scene(engine, client(), { concurrent: true })
      const old = await stall((work) => fenced(1, work))
      await engine.killConnection(old.connection)
      // The pool replaces the closed connection.
      await Promise.all(Array.from({ length: 12 }, (_, i) => fenced(2, async (_tx, write) => write(row(`${i}`)))))
      expect(await old.resume()).toBe('rejected, not written')
      await expect(fenced(1)).rejects.toBeInstanceOf(StaleTokenError)
    })

    it(`${name}: with concurrent, a holder's transactions overlap once the first has committed`, async () => {
      const { fenced } = scene(engine, client(), { concurrent: true })
      const all = signal()
      let open = 0
      // The first to get in raises the token and commits. The other three then meet.
      const meet = async () => {
        if (++open === 4) all.send()
        await (open > 1 ? all : isAdmit && engine.waitForLockWaits?.(3))
      }
      await Promise.all([1, 2, 3, 4].map(() => fenced(1, meet)))
      await fenced(1, () => fenced(1))
    })

    slow.push([
      `${name}: a frozen holder is ended after the idle limit, and its late write does not land`,
      async () => {
        const { fenced, stall, row, events } = scene(engine, client(), { idleMs: IDLE_MS })
        const byServer = isAdmit ? undefined : engine.idleLimitSql?.(IDLE_MS)
        const sinceMs = performance.now()
        const old = await stall((work) => fenced(1, work), byServer)
        await fenced(2, async (_tx, write) => write(row('next')))
        expect(performance.now() - sinceMs).toBeGreaterThanOrEqual(IDLE_MS)
        expect(await old.resume()).toBe('rejected, not written')
        expect(await engine.hasNote(row('next'))).toBe(true)
        const ended = expect.objectContaining({ type: 'transaction-ended', connection: old.connection })
        if (byServer === undefined) expect(events).toContainEqual(ended)
      },
    ])
    if (!isAdmit) continue

    slow.push([
      `${name}: a holder's transactions take turns, an idle one is not ended, and the report names concurrent`,
      async () => {
        const { fenced, stall, reported } = scene(engine, client(), { idleMs: IDLE_MS })
        await fenced(1)
        const first = await stall((work) => fenced(1, work))
        const second = fenced(1)
        expect(await reported('own-transaction', OVERDUE_MS)).toMatchObject({
          connections: [first.connection],
          advice: expect.stringContaining('concurrent: true'),
        })
        expect(await first.resume()).toBe('fulfilled, written')
        await second
      },
    ])
  }

  it('admit rejects an object that opens a transaction for each statement', async () => {
    const client = driver()
    const { fence, fenced, grant } = scene(engine, client)
    const query = (...values: unknown[]) =>
      client.transaction((tx) => (tx as { query(...values: unknown[]): Promise<unknown> }).query(...values))
    // A new resource, a new token, and a stale token.
    for (const n of [3, 4, 1]) {
      const error = await fence.admit({ query } as never, grant(n)).catch((reason: unknown) => reason)
      expect(error).toBeInstanceOf(InvalidArgumentError)
      expect((error as Error).message).toContain('pass a tx of the unwrapped client')
      if (!engine.raisesTokenOutsideTransaction) await fenced(2)
    }
  })

  it('one transaction admits many resources, also concurrently', async () => {
    const client = driver()
    const { fence, grant } = scene(engine, client)
    const grants = (n: number) => Array.from({ length: 70 }, (_, i) => ({ ...grant(n), key: `${grant(n).key} ${i}` }))
    await client.transaction((tx) => Promise.all(grants(2).map((one) => fence.admit(tx, one))))
    await client.transaction((tx) => fence.admit(tx, grants(3)))
    const stale = client.transaction((tx) => fence.admit(tx, grants(2).slice(-1)))
    await expect(stale).rejects.toBeInstanceOf(StaleTokenError)
  })

  it("with concurrent, a holder's transactions get in after its first one has rolled back", async () => {
    const { fenced } = scene(engine, driver(), { concurrent: true })
    await fenced(1)
    await expect(fenced(2, () => Promise.reject(new Error('mine')))).rejects.toThrow('mine')
    await Promise.all([1, 2, 3, 4].map(() => fenced(2)))
  })

  slow.push(
    [
      "the wait for an earlier holder's transaction is reported with its connection",
      async () => {
        const { fenced, stall, reported } = scene(engine, driver(), { idleMs: SLOW_MS })
        const old = await stall((work) => fenced(1, work))
        const next = fenced(2)
        expect(await reported('earlier-holder')).toMatchObject({ connections: [old.connection] })
        expect(await old.resume()).toBe('fulfilled, written')
        await next
      },
    ],
    [
      'a transaction of Holdfast 0.3.0 is reported and not ended, nor is a connection that has left the fence',
      async () => {
        const [client, reused] = [driver(), driver({ max: 1 })]
        const { fenced, stall, grant, reported, events } = scene(engine, client, { idleMs: IDLE_MS })
        await fenced(0, undefined, reused)
        const elsewhere = scene(engine, reused)
        const unrelated = await elsewhere.stall((work) => elsewhere.fenced(0, work))
        const old = await stall((work) =>
          client.transaction((tx, write) => engine.legacyAdmit(tx, grant(1)).then(() => work(tx, write))),
        )
        const next = fenced(2)
        expect(await reported('other-transaction', OVERDUE_MS, old.connection)).toMatchObject({
          connections: expect.arrayContaining([old.connection]),
        })
        // The waiter delays no other resource.
        for (let i = 0; i < 5; i++) await scene(engine, client).fenced(1)
        expect([await old.resume(), await unrelated.resume()]).toEqual(['fulfilled, written', 'fulfilled, written'])
        await next
        await expect(client.transaction((tx) => engine.legacyAdmit(tx, grant(1)))).rejects.toThrow(StaleTokenError)
        expect(events.filter(({ type }) => type === 'transaction-ended')).toEqual([])
      },
    ],
    [
      'transactions that join a long queue all get their turn, also from other processes',
      async () => {
        const client = driver()
        const { fenced, stall, grant } = scene(engine, client)
        const first = await stall((work) => fenced(1, work))
        const queue: Promise<unknown>[] = []
        for (const count of [1, 3]) {
          const others = Array.from({ length: count }, () => scene(engine, client))
          queue.push(...others.map(({ fence }) => client.transaction((tx) => fence.admit(tx, grant(1)))))
          await Promise.race([
            Promise.all(queue),
            Promise.all(others.map((one) => one.reported('own-transaction', 5_000))),
          ])
        }
        expect(await first.resume()).toBe('fulfilled, written')
        await Promise.all(queue)
      },
    ],
    [
      'a stale holder does not end the idle first transaction of its successor',
      async () => {
        const { fenced, stall, reported } = scene(engine, driver(), { idleMs: IDLE_MS })
        await fenced(1)
        const next = await stall((work) => fenced(3, work))
        const stale = fenced(2).catch((error: unknown) => error)
        await reported('other-transaction', OVERDUE_MS)
        expect(await next.resume()).toBe('fulfilled, written')
        expect(await stale).toBeInstanceOf(StaleTokenError)
      },
    ],
    [
      "an old holder's transaction that keeps working is not ended, and the next holder reads its writes",
      async () => {
        const { fenced, row, events } = scene(engine, driver(), { concurrent: true, idleMs: IDLE_MS })
        let next: Promise<unknown> | undefined
        await fenced(1)
        const sentMs = [performance.now()]
        const working = fenced(1, async (tx, write) => {
          next = fenced(2, (later) => engine.queryValue(later, `select id from notes where id = '${row('last')}'`))
          const isOverdue = async () => {
            sentMs.push(performance.now())
            await engine.queryValue(tx, 'select 1')
            return events.some((event) => 'blockedMs' in event && event.blockedMs >= OVERDUE_MS)
          }
          await waitUntil('a long wait', isOverdue, SLOW_MS)
          await write(row('last'))
        })
        // On a machine that pauses this test for as long as the idle limit, the waiter is right to end it.
        const hasPaused = () => sentMs.some((ms, i) => (sentMs[i + 2] ?? performance.now()) - ms >= IDLE_MS)
        const last = await working.then(
          () => row('last'),
          (error: unknown) => (hasPaused() ? undefined : Promise.reject(error)),
        )
        expect(await next).toBe(last)
      },
    ],
    [
      'a user without special privileges ends its own frozen transactions, also several with a shared lock',
      async () => {
        const { fenced, stall } = scene(engine, driver({ user: 'first' }), { concurrent: true, idleMs: IDLE_MS })
        await fenced(1)
        const old = [await stall((work) => fenced(1, work)), await stall((work) => fenced(1, work))]
        await fenced(2)
        for (const one of old) expect(await one.resume()).toBe('rejected, not written')
      },
    ],
    [
      'the transaction of another database user is reported with its connection, and not ended',
      async () => {
        const { fenced, stall, reported } = scene(engine, driver({ user: 'first' }), { idleMs: IDLE_MS })
        const old = await stall((work) => fenced(1, work))
        const next = fenced(2, undefined, driver({ user: 'second' }))
        expect(await reported('not-permitted', OVERDUE_MS)).toMatchObject({ connections: [old.connection] })
        expect(await old.resume()).toBe('fulfilled, written')
        await next
      },
    ],
    [
      "with concurrent, a new holder gets in while the old holder's long transactions keep overlapping",
      async () => {
        const { fenced } = scene(engine, driver(), { concurrent: true })
        await fenced(1)
        const stream = async (): Promise<unknown> => {
          while (true) await fenced(1, () => realSleep(5_000))
        }
        const streams = [0, 1_500, 3_000].map((ms) =>
          realSleep(ms)
            .then(stream)
            .catch((error: unknown) => error),
        )
        await realSleep(3_500)
        await fenced(2)
        for (const error of await Promise.all(streams)) expect(error).toBeInstanceOf(StaleTokenError)
      },
    ],
    ...engine.lockTimeoutStatements.map(([sql, message]): (typeof slow)[number] => [
      `after "${sql}", the wait fails as without Holdfast, and a caller that retries ends a frozen holder`,
      async () => {
        const client = driver()
        const { fenced, stall, grant } = scene(engine, client)
        const old = await stall((work) => fenced(1, work))
        const attempt = ({ fence }: { fence: Fence }) =>
          client.transaction(async (tx) => {
            await engine.queryValue(tx, sql)
            const before = await engine.queryValue(tx, engine.lockTimeoutSql)
            await fence.admit(tx, grant(2))
            return before === (await engine.queryValue(tx, engine.lockTimeoutSql))
              ? 'admitted'
              : 'the limit has changed'
          })
        await expect(attempt(scene(engine, client, { idleMs: SLOW_MS }))).rejects.toThrow(message)
        const retrying = scene(engine, client, { idleMs: IDLE_MS })
        let outcome: unknown
        do outcome = await attempt(retrying).catch((error: Error) => error.message)
        while (message.test(String(outcome)))
        expect(outcome).toBe('admitted')
        expect(await old.resume()).toBe('rejected, not written')
      },
    ]),
  )

  describe('long waits', () => {
    const running = new Map<string, Promise<unknown>>()
    beforeAll(() => {
      for (const [title, run] of slow) running.set(title, run())
      for (const one of running.values()) one.catch(() => {})
    })
    for (const [title] of slow) it(title, () => running.get(title), SLOW_MS)
  })

  // On Postgres, Prisma and MikroORM may never return a closed connection to their pool, and then wait for it.
  return () => Promise.race([Promise.all(opened.map((client) => client.close())), realSleep(5_000)])
}
