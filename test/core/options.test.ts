// Every function that takes options refuses a misspelt one. Plain JavaScript would silently use the default.
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { runInNewContext } from 'node:vm'
import { Redis } from 'ioredis'
import Database from 'libsql'
import { MongoClient } from 'mongodb'
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import { afterAll, describe, expect, it } from 'vitest'
import { createCache } from '../../src/cache/index.js'
import { checkOptions } from '../../src/core/options.js'
import * as http from '../../src/http/index.js'
import { once, onceInTransaction, onceResult } from '../../src/idempotency/index.js'
import {
  createLeases,
  exponential,
  fixed,
  type LeaseStore,
  nextTimes,
  scheduleEach,
  shutdownOnSignals,
} from '../../src/index.js'
import * as etcd from '../../src/stores/etcd/index.js'
import { inClusterLeases } from '../../src/stores/kubernetes/in-cluster.js'
import { kubernetesRole, kubernetesStore } from '../../src/stores/kubernetes/index.js'
import { memoryRecords, memoryStore } from '../../src/stores/memory/index.js'
import * as mongodb from '../../src/stores/mongodb/index.js'
import * as mysql from '../../src/stores/mysql/index.js'
import { natsStore } from '../../src/stores/nats/index.js'
import * as postgres from '../../src/stores/postgres/index.js'
import { quorumStore } from '../../src/stores/quorum/index.js'
import * as redis from '../../src/stores/redis/index.js'
import * as sqlite from '../../src/stores/sqlite/index.js'
import { faultyStore, simulate, VirtualClock } from '../../src/testing/index.js'
import { tcpProxy } from '../../src/testing/proxy.js'
import { createUi } from '../../src/ui/index.js'

const folder = mkdtempSync(join(tmpdir(), 'holdfast-options-'))
afterAll(() => rmSync(folder, { recursive: true }))

// These clients are never used, because the options are refused first.
const nowhere = join(folder, 'no-socket')
const redisClient = new Redis({ path: nowhere, lazyConnect: true })
const pgPool = new pg.Pool({ host: nowhere })
const mysqlPool = createPool({ socketPath: nowhere })
const mongoDb = new MongoClient(`mongodb://${encodeURIComponent(nowhere)}.sock`).db('test')
const endpoints = ['http://etcd.test']
const noFetch = () => Promise.reject(new Error('a request was sent'))
const kv = Object.fromEntries(
  ['status', 'get', 'create', 'put', 'delete', 'keys', 'watch'].map((name) => [name, noFetch]),
)

const leases = createLeases({ store: memoryStore() })
const records = memoryRecords()
const lease = await leases.acquire('report')
const { grant } = lease
const db = new Database(':memory:')
const file = { path: join(folder, 'leases.db'), Database: Database as never }
const run = { key: 'order-1', fingerprint: 'f' }

type Call = (wrong: never) => unknown
const withWrong = <Options>(options: Options, wrong: never): Options => Object.assign({}, options, wrong)

/** For each function: one of its options, and a call that passes the given options. */
const calls: Record<string, readonly [option: string, call: Call]> = {
  createLeases: ['prefix', (wrong) => createLeases(withWrong({ store: memoryStore() }, wrong))],
  createUi: ['actions', (wrong) => createUi(withWrong({ leases }, wrong))],
  fixed: ['maxAttempts', (wrong) => fixed(withWrong({ delayMs: 1 }, wrong))],
  exponential: ['jitter', (wrong) => exponential(withWrong({ minMs: 1, maxMs: 2 }, wrong))],
  nextTimes: ['count', (wrong) => nextTimes('@daily', wrong)],
  scheduleEach: [
    'retryFailed',
    (wrong) => scheduleEach(leases, 'sync', withWrong({ list: () => [] }, wrong), () => {}),
  ],
  shutdownOnSignals: ['timeoutMs', (wrong) => shutdownOnSignals(wrong)],
  memoryRecords: ['clock', (wrong) => memoryRecords(wrong)],
  memoryStore: ['retentionMs', (wrong) => memoryStore(wrong)],
  natsStore: ['random', (wrong) => natsStore(kv as never, wrong)],
  kubernetesRole: ['name', (wrong) => kubernetesRole(withWrong({ namespace: 'jobs' }, wrong))],
  kubernetesStore: ['watch', (wrong) => kubernetesStore({} as never, withWrong({ namespace: 'jobs' }, wrong))],
  inClusterLeases: ['folder', (wrong) => inClusterLeases(wrong)],
  redisFence: ['birthMark', (wrong) => redis.redisFence(redisClient, wrong)],
  createCache: ['store', (wrong) => createCache(wrong)],
  redisCacheStore: ['prefix', (wrong) => redis.redisCacheStore(redisClient, wrong)],
  redisRecords: ['replicas', (wrong) => redis.redisRecords(redisClient, wrong)],
  redisStore: ['prefix', (wrong) => redis.redisStore(redisClient, wrong)],
  etcdFence: ['leases', (wrong) => etcd.etcdFence(withWrong({ endpoints }, wrong))],
  etcdStore: ['prefix', (wrong) => etcd.etcdStore(withWrong({ endpoints }, wrong))],
  sqliteFence: ['table', (wrong) => sqlite.sqliteFence(wrong)],
  sqliteRecords: ['synchronous', (wrong) => sqlite.sqliteRecords(withWrong({ ...file }, wrong))],
  sqliteStore: ['retentionMs', (wrong) => sqlite.sqliteStore(withWrong({ ...file }, wrong))],
  sqliteTransactionRecords: ['table', (wrong) => sqlite.sqliteTransactionRecords(wrong)],
  mongodbFence: ['collection', (wrong) => mongodb.mongodbFence(mongoDb, wrong)],
  mongodbRecords: ['collection', (wrong) => mongodb.mongodbRecords(mongoDb, wrong)],
  mongodbStore: ['collection', (wrong) => mongodb.mongodbStore(mongoDb, wrong)],
  mysqlFence: ['database', (wrong) => mysql.mysqlFence(wrong)],
  mysqlRecords: ['migrate', (wrong) => mysql.mysqlRecords(mysqlPool, wrong)],
  mysqlRecordsSchema: ['table', (wrong) => mysql.mysqlRecordsSchema(wrong)],
  mysqlSchema: ['table', (wrong) => mysql.mysqlSchema(wrong)],
  mysqlChanges: ['table', (wrong) => mysql.mysqlChanges(mysqlPool, wrong)],
  postgresChanges: ['table', (wrong) => postgres.postgresChanges(pgPool, wrong)],
  postgresJournal: ['table', (wrong) => postgres.postgresJournal(pgPool, wrong)],
  mysqlStore: ['migrate', (wrong) => mysql.mysqlStore(mysqlPool, wrong)],
  postgresFence: ['schema', (wrong) => postgres.postgresFence(wrong)],
  postgresRecords: ['prepare', (wrong) => postgres.postgresRecords(pgPool, wrong)],
  postgresRecordsSchema: ['schema', (wrong) => postgres.postgresRecordsSchema(wrong)],
  postgresSchema: ['schema', (wrong) => postgres.postgresSchema(wrong)],
  postgresStore: ['listen', (wrong) => postgres.postgresStore(pgPool, wrong)],
  quorumStore: ['nodeTimeoutMs', (wrong) => quorumStore([memoryStore()], wrong)],
  expressIdempotent: ['decide', (wrong) => http.expressIdempotent(records, withWrong({ scope: String }, wrong))],
  fastifyIdempotent: ['waitMs', (wrong) => http.fastifyIdempotent(records, withWrong({ scope: String }, wrong))],
  honoIdempotent: ['methods', (wrong) => http.honoIdempotent(records, withWrong({ scope: String }, wrong))],
  idempotent: ['required', (wrong) => http.idempotent(records, withWrong({ scope: String }, wrong))],
  fenced: ['missing', (wrong) => http.fenced(withWrong({ key: String, admit: String }, wrong))],
  fencedFetch: ['header', (wrong) => http.fencedFetch(lease, wrong)],
  once: ['onUnknown', (wrong) => once(records, withWrong({ ...run }, wrong), String)],
  onceResult: ['retentionMs', (wrong) => onceResult(records, withWrong({ ...run }, wrong), String)],
  onceInTransaction: [
    'retentionMs',
    (wrong) => onceInTransaction(db, sqlite.sqliteTransactionRecords(), withWrong({ ...run }, wrong), String),
  ],
  faultyStore: ['faults', (wrong) => faultyStore(memoryStore(), wrong)],
  simulate: ['scenario', (wrong) => simulate(withWrong({ seed: 1 }, wrong))],
  tcpProxy: ['listenPort', (wrong) => tcpProxy(withWrong({ port: 1 }, wrong))],
}

const methods: Record<string, readonly [option: string, call: Call]> = {
  'new VirtualClock': ['monoMs', (wrong) => new VirtualClock(wrong)],
  'leases.acquire': ['ttlMs', (wrong) => leases.acquire('k', wrong)],
  'leases.tryAcquire': ['ttlMs', (wrong) => leases.tryAcquire('k', wrong)],
  'leases.hold': ['waitMs', (wrong) => leases.hold('k', wrong, String)],
  'leases.tryHold': ['meta', (wrong) => leases.tryHold('k', wrong, String)],
  'leases.coalesce': ['signal', (wrong) => leases.coalesce('k', wrong, String)],
  'leases.adopt': ['renew', (wrong) => leases.adopt(grant, wrong)],
  'leases.close': ['drainMs', (wrong) => leases.close(wrong)],
  'fence.statement': ['resource', (wrong) => postgres.postgresFence().statement(grant, wrong)],
}
for (const [name, fence] of Object.entries({
  sqlite: sqlite.sqliteFence(),
  mysql: mysql.mysqlFence(),
  postgres: postgres.postgresFence(),
})) {
  methods[`fence.predicate of ${name}`] = ['column', (wrong) => fence.predicate(grant, wrong)]
  methods[`fence.trigger of ${name}`] = ['column', (wrong) => fence.trigger(withWrong({ table: 't' }, wrong))]
}
const stores: Record<string, LeaseStore & { prune?(options?: object): unknown }> = {
  memory: memoryStore(),
  nats: natsStore(kv as never),
  redis: redis.redisStore(redisClient),
  etcd: etcd.etcdStore({ endpoints, fetch: noFetch }),
  sqlite: sqlite.sqliteStore(file),
  mysql: mysql.mysqlStore(mysqlPool),
  mongodb: mongodb.mongodbStore(mongoDb),
  postgres: postgres.postgresStore(pgPool),
  quorum: quorumStore([memoryStore()]),
}
for (const [name, store] of Object.entries(stores)) {
  methods[`list of ${name}`] = ['prefix', (wrong) => store.list(wrong)[Symbol.asyncIterator]().next()]
  methods[`revoke of ${name}`] = ['force', (wrong) => store.revoke('k', wrong)]
  if (/^(nats|quorum)$/.test(name)) continue
  methods[`prune of ${name}`] = ['olderThanMs', (wrong) => store.prune?.(wrong)]
}

it.each(Object.entries({ ...calls, ...methods }))('%s refuses a misspelt option', async (_, [option, call]) => {
  const misspelt = option.slice(0, 2) + option.slice(3)
  const refusal: Error = await (async () => call({ [misspelt]: 1 } as never))().then(
    () => new Error('it was accepted'),
    (error) => error,
  )
  expect(refusal).toMatchObject({ code: 'INVALID_ARGUMENT', option: misspelt, value: 1 })
  expect(refusal.message).toMatch(`${misspelt} is not an option here: use ${option}; got 1`)
})

it('every exported function that takes options is among those above', () => {
  const root = fileURLToPath(new URL('../..', import.meta.url))
  const text = readFileSync(join(root, 'test/public-api.txt'), 'utf8')
  const exported = [...text.matchAll(/function (\w+)/g)].map(([, name]) => name as string)
  const without =
    /^(sqliteCanLoseWrites|fastifyRun|findProblems|formatGrant|parseGrant|fingerprintOf|fingerprintOfJson|guardPrisma|keyOf|redisConnection|\w+Transactions)$/
  const ofTests = /^(checkConformance|runConformance|seededRandom|shrink|simulatePlan)$/
  expect(exported.filter((name) => !(name in calls) && !without.test(name) && !ofTests.test(name))).toEqual([])
})

describe('checkOptions', () => {
  const check = (options: object) => () => checkOptions(options, ['ttlMs', 'waitMs', 'renewEveryMs'])

  it('the error names the option that was probably meant, whatever its case and unit', () => {
    expect(check({ ttl: 1 })).toThrow('ttl is not an option here: use ttlMs')
    expect(check({ TTLSeconds: 1 })).toThrow('use ttlMs')
    expect(check({ renewEvry: 1 })).toThrow('use renewEveryMs')
    expect(check({ timeout: 1 })).toThrow('use one of ttlMs, waitMs, renewEveryMs;')
  })

  it('a known option may be undefined, and an instance of a class may have other fields', () => {
    class Settings {
      ttlMs = 1
      region = 'eu'
    }
    expect(check({ ttlMs: undefined })).not.toThrow()
    expect(check(new Settings())).not.toThrow()
  })

  it('an object from another realm is checked too', () => {
    expect(check(runInNewContext('({ ttl: 1 })') as object)).toThrow('use ttlMs')
  })

  it('options that are not an object are refused', () => {
    expect(check(null as never)).toThrow('options must be an object with options such as ttlMs; got null')
  })
})
