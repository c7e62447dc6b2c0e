// Real processes that are killed between the effect and its record, frozen beyond their ttl, or many at once: on every
// store, and the naive ways beside them, which pay twice.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { Redis } from 'ioredis'
import Database from 'libsql'
import { createPool } from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Records } from '../../src/idempotency/contract.js'
import { fingerprintOf, once } from '../../src/idempotency/index.js'
import { mysqlRecords } from '../../src/stores/mysql/index.js'
import { postgresRecords } from '../../src/stores/postgres/index.js'
import { redisRecords } from '../../src/stores/redis/index.js'
import { sqliteRecords } from '../../src/stores/sqlite/index.js'
import { createTempFolder, type OutputLine, Program } from '../faults/harness.js'
import { MysqlServer } from '../servers/mysql.js'
import { PostgresServer } from '../servers/postgres.js'
import { RedisServer } from '../servers/redis.js'
import { createPgPool } from '../stores/postgres/clients.js'

const PAYER = fileURLToPath(new URL('./programs/payer.mjs', import.meta.url))
/** Short, but a run with this ttl survives a stall of two seconds. */
const TTL_MS = 6_000
const request = (key: string) => ({ key, fingerprint: fingerprintOf({ amount: 100 }) })

type StoreName = 'sqlite' | 'redis' | 'postgres' | 'mysql'
interface Opened {
  readonly address: string
  readonly records: Records
  close(): Promise<unknown>
}

let redis: RedisServer
let postgres: PostgresServer
let mysql: MysqlServer

beforeAll(async () => {
  ;[redis, postgres, mysql] = await Promise.all([RedisServer.start(), PostgresServer.start(), MysqlServer.start()])
})
afterAll(() => Promise.all([redis?.stop(), postgres?.stop(), mysql?.stop()]))

const stores: Record<StoreName, () => Opened> = {
  sqlite() {
    const address = join(createTempFolder(), 'records.db')
    const records = sqliteRecords({ path: address, Database, synchronous: 'normal' })
    return { address, records, close: () => records.close() }
  },
  redis() {
    const address = `redis://127.0.0.1:${redis.port}`
    const client = new Redis(address)
    return { address, records: redisRecords(client), close: async () => client.disconnect() }
  },
  postgres() {
    const pool = createPgPool(postgres.url)
    return { address: postgres.url, records: postgresRecords(pool), close: () => pool.end() }
  },
  mysql() {
    const address = `mysql://root@127.0.0.1:${mysql.port}/test`
    const pool = createPool(address)
    return { address, records: mysqlRecords(pool), close: () => pool.end() }
  },
}

let keys = 0
const freshKey = () => `pay-${process.pid}-${++keys}`

/** What the payment provider saw. */
class Provider {
  readonly path = join(createTempFolder(), 'effects')

  constructor() {
    writeFileSync(this.path, '')
  }

  effects(key: string): number {
    return readFileSync(this.path, 'utf8')
      .split('\n')
      .filter((line) => line.startsWith(`${key} `)).length
  }

  payer(store: StoreName, address: string, key: string, mode = 'once', options: Record<string, unknown> = {}): Program {
    const more = Object.entries(options).map(([name, value]) => `${name}=${value}`)
    return new Program(process.execPath, [PAYER, store, address, this.path, key, mode, ...more])
  }
}

const heard = (program: Program, name: string): Promise<OutputLine> =>
  program.waitForLine(name, (said) => name in said, 45_000)

async function go(...programs: Program[]): Promise<void> {
  await Promise.all(programs.map((program) => heard(program, 'ready')))
  for (const program of programs) program.send('go')
}

/** Starts, lets it come as far as it says `until`, and kills it. */
async function killed(program: Program, until: string): Promise<void> {
  await go(program)
  await heard(program, until)
  await program.kill()
}

const names = ['sqlite', 'redis', 'postgres', 'mysql'] as const

type Run = (opened: Opened & { store: StoreName; provider: Provider }) => Promise<void>

async function open(store: StoreName, run: Run): Promise<void> {
  const opened = stores[store]()
  try {
    await run({ ...opened, store, provider: new Provider() })
  } finally {
    await opened.close()
  }
}

/** Runs on all stores at once. A failure names its store. */
async function onAll(run: Run): Promise<void> {
  const failures: Error[] = []
  await Promise.all(
    names.map((store) =>
      open(store, run).catch((cause) => failures.push(new Error(`on ${store}: ${cause}`, { cause }))),
    ),
  )
  if (failures.length > 0) throw failures[0]
}

describe('on all stores at once, since each waits for a ttl', () => {
  it('a process killed between effect and record leaves the outcome unknown; onUnknown finds and records the effect', () =>
    onAll(async ({ store, address, records, provider }) => {
      const key = freshKey()
      await killed(provider.payer(store, address, key, 'once', { hang: 'after', ttlMs: TTL_MS }), 'effect')
      const repeat = once(records, { ...request(key), waitMs: 30_000 }, () => 'paid again')
      await expect(repeat).rejects.toMatchObject({ code: 'UNKNOWN_OUTCOME', key, attempt: 1 })
      expect(provider.effects(key)).toBe(1)
      const found = once(
        records,
        { ...request(key), onUnknown: () => (provider.effects(key) > 0 ? { value: 'found' } : 'run') },
        () => 'paid again',
      )
      expect(await found).toBe('found')
      expect(await once(records, request(key), () => 'paid again')).toBe('found')
    }))

  it('a process killed before the effect looks the same, and running again is safe with the same outward key', () =>
    onAll(async ({ store, address, records, provider }) => {
      const key = freshKey()
      await killed(provider.payer(store, address, key, 'once', { hang: 'before', ttlMs: TTL_MS }), 'running')
      expect(provider.effects(key)).toBe(0)
      const run = await once(records, { ...request(key), waitMs: 30_000, onUnknown: 'run' }, (info) => ({
        key: info.key,
        attempt: info.attempt,
        afterUnknown: info.afterUnknown,
      }))
      expect(run).toEqual({ key, attempt: 2, afterUnknown: true })
    }))

  it('a frozen runner cannot overwrite the record of the next run, and says what it did', () =>
    onAll(async ({ store, address, records, provider }) => {
      const key = freshKey()
      const frozen = provider.payer(store, address, key, 'once', { ttlMs: TTL_MS, freeze: 'after' })
      await go(frozen)
      await heard(frozen, 'effect')
      await frozen.waitUntilFrozen()
      expect(await once(records, { ...request(key), waitMs: 30_000, onUnknown: 'run' }, () => 'by the next run')).toBe(
        'by the next run',
      )
      frozen.thaw()
      expect(await heard(frozen, 'failed')).toMatchObject({ code: 'LEASE_LOST', outcome: 'returned' })
      expect(await once(records, request(key), () => 'again')).toBe('by the next run')
    }))

  it('a run that goes on for longer than its ttl is renewed by its process', () =>
    onAll(async ({ store, address, records, provider }) => {
      const key = freshKey()
      const long = provider.payer(store, address, key, 'once', { ttlMs: TTL_MS, workMs: 2 * TTL_MS })
      await go(long)
      await heard(long, 'effect')
      const result = await once(records, { ...request(key), waitMs: 45_000, onUnknown: 'run' }, () => 'taken over')
      expect(result).toMatchObject({ paidBy: long.pid })
      expect(provider.effects(key)).toBe(1)
    }))
})

describe.each(names)('on %s', (store) => {
  it('of 50 calls from 5 processes at once one has the effect, and all get its result', () =>
    open(store, async ({ address, provider }) => {
      const all = Array.from({ length: 10 }, freshKey)
      const options = { times: 10, workMs: 50 }
      const payers = Array.from({ length: 5 }, () => provider.payer(store, address, all.join(), 'once', options))
      await go(...payers)
      for (const payer of payers) await heard(payer, 'done')
      for (const key of all) {
        expect(provider.effects(key), key).toBe(1)
        const answers = payers.flatMap(({ output: said }) =>
          said.filter((line) => line.paid === key).map((line) => line.paidBy),
        )
        expect(answers).toHaveLength(50)
        expect(new Set(answers).size).toBe(1)
      }
    }))
})

describe.each(['postgres', 'mysql'] as const)('in a transaction of %s', (store) => {
  it('a process killed before the commit leaves nothing, and a repeat runs', async () => {
    const { address, records, close } = stores[store]()
    const provider = new Provider()
    const key = freshKey()
    await (records as Records & { install(): Promise<void> }).install()
    await killed(provider.payer(store, address, key, 'transaction', { hang: 'after' }), 'effect')
    expect(await records.inspect(key)).toBe(null)
    const second = provider.payer(store, address, key, 'transaction')
    await go(second)
    expect(await heard(second, 'paid')).toMatchObject({ paidBy: second.pid })
    expect(await records.inspect(key)).toMatchObject({ state: 'done', attempt: 1 })
    await close()
  })
})

describe('the naive ways, where they fail', () => {
  it('look, run, write: several of five processes pay', async () => {
    const provider = new Provider()
    const all = Array.from({ length: 10 }, freshKey)
    const address = `redis://127.0.0.1:${redis.port}`
    const payers = Array.from({ length: 5 }, () =>
      provider.payer('redis', address, all.join(), 'naive', { workMs: 50 }),
    )
    await go(...payers)
    for (const payer of payers) await heard(payer, 'done')
    expect(Math.max(...all.map((key) => provider.effects(key)))).toBeGreaterThan(1)
  })

  it('with a plain lock, a process killed between effect and record silently pays twice', async () => {
    const provider = new Provider()
    const key = freshKey()
    const address = `redis://127.0.0.1:${redis.port}`
    await killed(provider.payer('redis', address, key, 'lock', { hang: 'after', ttlMs: 300 }), 'effect')
    const client = new Redis(address)
    await expect.poll(() => client.exists(`lock:${key}`), { timeout: 20_000 }).toBe(0)
    client.disconnect()
    const second = provider.payer('redis', address, key, 'lock')
    await go(second)
    await heard(second, 'paid')
    expect(provider.effects(key)).toBe(2)
  })
})
