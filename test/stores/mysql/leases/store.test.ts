// The MySQL store and its server: pools, settings of the session, names and creation of tables, rights, errors, tokens,
// pruning, batches.
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { freemem } from 'node:os'
import { fileURLToPath } from 'node:url'
import { createPool as createCallbackPool, createConnection } from 'mysql2'
import { createConnection as connect, type Pool, type RowDataPacket } from 'mysql2/promise'
import { describe, expect, it } from 'vitest'
import { InvalidArgumentError, StoreError } from '../../../../src/core/errors.js'
import { splitIntoChunks } from '../../../../src/core/lists.js'
import { createLeases } from '../../../../src/index.js'
import { checkVersion } from '../../../../src/stores/mysql/driver/mysql2.js'
import { type MysqlPool, type MysqlStore, mysqlSchema, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { isMysql } from '../../../servers/mysql.js'
import { freePort } from '../../../servers/ports.js'
import { createLateClock, waitUntil } from '../../../servers/waiting.js'
import { expireLease } from '../../shared/sql/timing.js'
import {
  acquireOrThrow,
  expectRejection,
  HOUR_MS,
  lockRow,
  MysqlFixture,
  makeAcquireRequest,
  makeGrant,
  uniqueName,
} from '../harness.js'

const bench = MysqlFixture.forSuite()

describe('arguments', () => {
  it('anything but a pool of mysql2 is refused, with advice', async () => {
    const at = { host: '127.0.0.1', port: bench.server.port, user: 'root', database: 'test' }
    const callbacks = createCallbackPool(at)
    const connection = await connect(at)
    const callbackConnection = createConnection(at)
    const cluster = (await import('mysql2/promise')).createPoolCluster()
    const cases: [unknown, RegExp][] = [
      [callbackConnection, /a single connection/],
      [(await import('mysql2')).createPoolCluster(), /PoolCluster/],
      [connection, /a single connection/],
      [cluster, /PoolCluster/],
      [{ idleConnections() {}, activeConnections() {} }, /pool of the mariadb package: use mysql2/],
      [undefined, /must be a pool of mysql2:/],
      [{}, /does not wrap a mysql2 pool/],
      ['mysql://db', /must be a pool/],
    ]
    for (const [pool, message] of cases) {
      expect(() => mysqlStore(pool as Pool)).toThrow(message)
      expect(() => mysqlStore(pool as Pool)).toThrow(InvalidArgumentError)
    }
    await acquireOrThrow(bench.createStore({}, callbacks.promise() as unknown as Pool), uniqueName(), 'a')
    await acquireOrThrow(mysqlStore(callbacks), uniqueName(), 'a')
    const wrapped: MysqlPool = { pool: bench.sharedPool.pool }
    await acquireOrThrow(mysqlStore(wrapped), uniqueName(), 'a')
    callbacks.end()
    callbackConnection.end()
    await connection.end()
    await cluster.end()
  })

  it('invalid options are refused', () => {
    const pool = bench.createPool()
    const wrong: [object, RegExp][] = [
      [{ table: '' }, /table must be a valid MySQL name/],
      [{ table: 'a\0b' }, /table must be a valid MySQL name/],
      [{ table: '\u{1F600}' }, /table must be a valid MySQL name/],
      [{ table: 'x'.repeat(47) }, /at most 46/],
      [{ database: 'x '.repeat(10) }, /not ending in a space/],
      [{ retentionMs: -1 }, /retentionMs must be/],
      [{ endedRetentionMs: Number.NaN }, /endedRetentionMs must be/],
    ]
    for (const [options, message] of wrong) expect(() => mysqlStore(pool, options)).toThrow(message)
  })

  it('a claim that is longer than its column is refused', async () => {
    const error = await expectRejection(bench.createStore().acquire(makeAcquireRequest(uniqueName(), 'x'.repeat(256))))
    expect(error).toBeInstanceOf(InvalidArgumentError)
    await acquireOrThrow(bench.createStore(), uniqueName(), 'x'.repeat(255))
  })

  it('server versions without the required features are refused', () => {
    for (const version of [
      '8.0.36',
      '8.4.0',
      '9.1.0',
      '10.6.0-MariaDB',
      '5.5.5-10.11.6-MariaDB-log',
      '11.4.2-MariaDB',
    ]) {
      checkVersion(version)
    }
    for (const version of ['5.7.44', '10.5.9-MariaDB', '5.5.5-10.3.1-MariaDB']) {
      expect(() => checkVersion(version)).toThrow(/MySQL 8.0 or newer, or MariaDB 10.6/)
    }
  })
})

describe('sessions', () => {
  /** Settings that an application may have made in its sessions. */
  const sessions: Record<string, string[]> = {
    'autocommit off': ['SET autocommit = 0'],
    'REPEATABLE READ': ['SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ'],
    SERIALIZABLE: ['SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE'],
    'read only by default': ['SET SESSION TRANSACTION READ ONLY'],
    'ANSI_QUOTES, NO_BACKSLASH_ESCAPES': ["SET SESSION sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES'"],
    'not strict': ["SET SESSION sql_mode = ''"],
    ...(isMysql
      ? {}
      : { 'as in Oracle': ["SET SESSION sql_mode = 'ORACLE,SIMULTANEOUS_ASSIGNMENT,PAD_CHAR_TO_FULL_LENGTH'"] }),
    latin1: ['SET NAMES latin1'],
    'three-byte utf8': ['SET NAMES utf8mb3'],
    'another zone': ["SET time_zone = '-11:30'"],
    'chained commits': ['SET completion_type = 1'],
    'short of rows': [
      'SET sql_select_limit = 1',
      isMysql ? 'SET max_execution_time = 30000' : 'SET max_statement_time = 30',
      'SET sql_safe_updates = 1',
    ],
  }
  for (const [name, settings] of Object.entries(sessions)) {
    it(`the store works and does not change the session: ${name}`, async () => {
      const pool = bench.createPool({ connectionLimit: 3 })
      pool.on('connection', (connection) => {
        const raw = connection as unknown as { query(sql: string): void }
        for (const sql of settings) raw.query(sql)
      })
      const transaction = isMysql
        ? '@@transaction_isolation, @@transaction_read_only'
        : '@@tx_isolation, @@tx_read_only, @@in_transaction'
      const look = `SELECT @@autocommit, ${transaction}, @@sql_mode, @@character_set_client, @@time_zone,
        @@innodb_lock_wait_timeout, @@completion_type`
      const read = async () => (await pool.query<RowDataPacket[]>(look))[0][0]
      const before = await read()
      const store = bench.createStore({}, pool)
      const key = `${uniqueName()} 'ä"\\\u{1F600}`
      const token = await acquireOrThrow(store, key, 'a', { holder: 'é\u{1F600}' })
      await acquireOrThrow(store, key, 'a')
      await Promise.all(['b', 'c', 'd'].map((end) => acquireOrThrow(store, key + end, 'a')))
      expect(await store.acquire(makeAcquireRequest(key, 'b', { queue: { pollMs: 60_000 } }))).toMatchObject({
        because: 'held',
        holder: 'é\u{1F600}',
        token,
      })
      expect(await store.renew([key, `${key}b`].map((one) => ({ key: one, claim: 'a', ttlMs: HOUR_MS })))).toEqual([
        { is: 'renewed', ttlMs: HOUR_MS },
        { is: 'renewed', ttlMs: HOUR_MS },
      ])
      expect(await bench.createStore().inspect(key)).toMatchObject({
        key,
        claim: 'a',
        waiters: [{ holder: 'holder of b' }],
      })
      expect(await store.release(makeGrant(key, 'a'))).toEqual({ is: 'released' })
      await store.withdraw(key, 'c')
      expect(await store.acquire(makeAcquireRequest(key, 'b'))).toMatchObject({ is: 'granted' })
      expect(await store.acquire(makeAcquireRequest(key, 'c'))).toMatchObject({ because: 'ended' })
      for (const claim of ['e', 'f', 'g']) {
        await store.release(makeGrant(`${key}d`, claim === 'e' ? 'a' : claim === 'f' ? 'e' : 'f'))
        const back = 'UPDATE holdfast_lease SET token = token - 7200000000 WHERE lease_key = ?' // as if it had been granted two hours ago
        await bench.sharedPool.query(back, [Buffer.from(`${key}d`)])
        await acquireOrThrow(store, `${key}d`, claim)
        expect((await bench.createStore().inspect(`${key}d`))?.remainingMs).toBeGreaterThan(HOUR_MS / 2)
      }
      const keys: string[] = []
      for await (const record of store.list({ prefix: key })) keys.push(record.key)
      expect(keys).toEqual([key, `${key}b`, `${key}c`, `${key}d`])
      expect(await read()).toEqual(before)
    })
  }

  it('a connection with an open transaction is refused, and the transaction not changed', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const store = bench.createStore({}, pool)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    await pool.query('CREATE TABLE IF NOT EXISTS mine (n INT)')
    await pool.query('START TRANSACTION')
    await pool.query('INSERT INTO mine VALUES (1)')
    const error = await expectRejection(store.renew([{ key, claim: 'a', ttlMs: HOUR_MS }]))
    expect(error).toMatchObject({
      outcome: 'none',
      message: expect.stringMatching(/returned to the pool with an open transaction/),
    })
    await pool.query('COMMIT')
    expect((await pool.query<RowDataPacket[]>('SELECT * FROM mine'))[0]).toHaveLength(1)
  })

  it.skipIf(isMysql)('when the fast path gets such a connection, the lease is acquired over another one', async () => {
    const pool = bench.createPool({ connectionLimit: 1 })
    const store = bench.createStore({}, pool)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    await store.release(makeGrant(key, 'a'))
    await waitUntil('the plain way', async () => {
      await acquireOrThrow(store, key, uniqueName('claim'))
      const { claim = '' } = (await store.inspect(key)) ?? {}
      await store.release(makeGrant(key, claim))
      return true
    })
    await pool.query('START TRANSACTION')
    await store.acquire(makeAcquireRequest(key, 'b')) // destroys the connection, which rolls the transaction back
    expect(await bench.createStore().inspect(key)).toMatchObject({ claim: 'b', state: 'held' })
  })
})

describe('tables and rights', () => {
  it('when creating the tables takes too long, the call rejects with a temporary error and the next one works', async () => {
    const store = bench.createStore({ table: uniqueName('late'), clock: createLateClock() })
    const error = await expectRejection(store.acquire(makeAcquireRequest('k', 'a')))
    expect(error).toMatchObject({
      outcome: 'none',
      permanent: false,
      message: expect.stringMatching(/were being created/),
    })
    await acquireOrThrow(store, 'k', 'a')
  })

  it('a listing reads only the rows of its prefix, which may be as long as a key', async () => {
    const table = uniqueName('listed')
    const keys = ['a:', 'a:'.padEnd(512, 'x'), 'a:\u{10ffff}']
    for (const key of keys) await acquireOrThrow(bench.createStore({ table }), key, 'a')
    const others = Array.from({ length: 2_000 }, (_, n) => [`b:${n}`, 2 ** 52])
    await bench.sharedPool.query(`INSERT INTO ${table} (lease_key, token) VALUES ?`, [others])
    const pool = bench.createPool({ connectionLimit: 1 })
    for (const prefix of keys) {
      const listed: string[] = []
      for await (const { key } of bench.createStore({ table }, pool).list({ prefix })) listed.push(key)
      expect(listed).toEqual(keys.filter((key) => key.startsWith(prefix)))
    }
    const [counters] = await pool.query("SHOW SESSION STATUS LIKE 'Handler_read%next'")
    const reads = (counters as { Value: string }[]).reduce((sum, { Value }) => sum + Number(Value), 0)
    expect(reads).toBeLessThan(others.length)
  })

  it('row locks of joins name their table for MySQL, in a comment that MariaDB ignores', () => {
    const locks = mysqlSchema().match(/STRAIGHT_JOIN[^;]*?SKIP LOCKED/g) ?? []
    expect(locks).toHaveLength(3)
    for (const lock of locks) expect(lock).toMatch(/FOR UPDATE \/\*!80000 OF key_row \*\/ SKIP LOCKED$/)
  })

  it('database and table may have any name', async () => {
    // In a procedure MySQL takes no name with both a backtick and a letter beyond ASCII.
    const options = { database: "our `leases`'s", table: isMysql ? 'Ünd "die\' Tabelle' : 'Ünd "die` Tabelle' }
    const [one, two] = [bench.createStore(options), bench.createStore({ ...options, table: 'another' })]
    const key = uniqueName()
    await acquireOrThrow(one, key, 'a')
    await acquireOrThrow(two, key, 'b')
    expect(await one.inspect(key)).toMatchObject({ claim: 'a' })
    expect(await one.serverId()).toBe(await bench.createStore(options).serverId())
    expect(await one.serverId()).not.toBe(await two.serverId())
    await bench.createPool().query("DROP DATABASE `our ``leases``'s`")
    await acquireOrThrow(one, key, 'a') // created again
  })

  // A Node process takes some 50 MB, and far more time to start than a pool.
  const processes = process.env.HOLDFAST_SOAK === '1' && freemem() > 4 * 2 ** 30 ? 50 : 5
  it('50 pools in several processes that start at the same time create the tables, and each key has one holder', async () => {
    await bench.createPool().query('CREATE DATABASE bare')
    const program = fileURLToPath(new URL('worker.mjs', import.meta.url))
    const url = `mysql://root@127.0.0.1:${bench.server.port}/bare`
    const workers: ChildProcess[] = []
    try {
      while (workers.length < processes) {
        const some = Array.from({ length: 5 }, () =>
          fork(program, [url, String(50 / processes)], { stdio: ['ignore', 'ignore', 'inherit', 'ipc'] }),
        )
        workers.push(...some)
        await Promise.all(some.map((worker) => once(worker, 'message'))) // loaded, and waiting for the start
      }
      const answers = Promise.all(workers.map(async (worker) => (await once(worker, 'message'))[0] as unknown))
      for (const worker of workers) worker.send('go')
      const said = (await answers) as { granted: string[]; errors: string[] }[]
      expect(said.flatMap(({ errors }) => errors)).toEqual([])
      expect(said.flatMap(({ granted: keys }) => keys).sort()).toEqual(Array.from({ length: 10 }, (_, i) => `key ${i}`))
    } finally {
      for (const worker of workers) worker.kill('SIGKILL')
    }
  })

  it('a deadlock is retried within the call, twice in a row', async () => {
    const table = uniqueName('loses')
    const pool = bench.createPool({ connectionLimit: 1 })
    const store = bench.createStore({ table }, pool)
    await store.install()
    // An AUTO_INCREMENT counter is not rolled back: the first two writes fail.
    await pool.query('CREATE TABLE tries (id INT AUTO_INCREMENT PRIMARY KEY)')
    for (const event of ['INSERT', 'UPDATE']) {
      await pool.query(`CREATE TRIGGER ${table}_${event} BEFORE ${event} ON ${table} FOR EACH ROW BEGIN
        INSERT INTO tries VALUES ();
        IF LAST_INSERT_ID() <= 2 THEN SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213; END IF;
      END`)
    }
    const lost = async <T>(ask: () => Promise<T>): Promise<T> => {
      await pool.query('TRUNCATE tries')
      const answer = await ask()
      const [[row]] = await pool.query<RowDataPacket[]>('SELECT MAX(id) AS tries FROM tries')
      expect(Number(row?.tries)).toBeGreaterThan(2)
      return answer
    }
    for (const key of ['a', 'b']) {
      await lost(() => acquireOrThrow(store, key, 'one'))
      const renew = () => store.renew([{ key, claim: 'one', ttlMs: 2 * HOUR_MS }])
      expect(await lost(renew)).toMatchObject([{ is: 'renewed' }])
      expect(await lost(() => store.release(makeGrant(key, 'one')))).toEqual({ is: 'released' })
    }
  })

  it('with migrate: false the error names mysqlSchema, whose SQL can run twice, and a user needs few rights', async () => {
    const root = bench.createPool({ multipleStatements: true })
    const table = uniqueName('by_hand')
    const sql = mysqlSchema({ table })
    const run = () => root.query(sql.replaceAll(/DELIMITER \/\/\n|\nDELIMITER ;/g, '').replaceAll('END//', 'END;'))
    const user = uniqueName('user')
    await root.query(`CREATE USER ${user}@'%'`)
    await root.query(`GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON test.* TO ${user}@'%'`)
    const pool = bench.createPool({ user })
    const early = await expectRejection(
      bench.createStore({ table, migrate: false }, pool).acquire(makeAcquireRequest(uniqueName(), 'a')),
    )
    expect(early).toMatchObject({
      outcome: 'none',
      permanent: true,
      message: expect.stringMatching(/`holdfast schema mysql --table \w+` prints, or the SQL from mysqlSchema\(\)/),
    })
    const unable = await expectRejection(
      bench.createStore({ table }, pool).acquire(makeAcquireRequest(uniqueName(), 'a')),
    )
    expect(unable).toMatchObject({ outcome: 'none', message: expect.stringMatching(/CREATE ROUTINE/) })
    await run()
    await run()
    const store = bench.createStore({ table, migrate: false }, pool)
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    await store.release(makeGrant(key, 'a'))
    expect(await store.prune({ olderThanMs: 0 })).toBe(1)
  })

  it('a refused login, a missing database or table, and missing rights end a wait at once', async () => {
    const root = bench.createPool()
    const table = uniqueName('permanent')
    await bench.createStore({ table }).install()
    const [guarded, reader, caller] = [uniqueName('guarded'), uniqueName('reader'), uniqueName('caller')]
    await root.query(`CREATE USER ${guarded}@'%' IDENTIFIED BY 'right'`)
    await root.query(`CREATE USER ${reader}@'%'`)
    await root.query(`GRANT SELECT ON test.* TO ${reader}@'%'`)
    await root.query(`CREATE USER ${caller}@'%'`)
    await root.query(`GRANT SELECT, EXECUTE ON test.* TO ${caller}@'%'`)
    const troubles: readonly (readonly [number, MysqlStore])[] = [
      [1045, bench.createStore({}, bench.createPool({ user: guarded, password: 'wrong' }))],
      [1044, bench.createStore({}, bench.createPool({ user: guarded, password: 'right' }))],
      [1049, bench.createStore({}, bench.createPool({ database: 'nosuch' }))],
      [1305, bench.createStore({ table: uniqueName('missing'), migrate: false })],
      [1370, bench.createStore({ table }, bench.createPool({ user: reader }))],
      [1142, bench.createStore({ table }, bench.createPool({ user: caller }))],
    ]
    for (const [errno, store] of troubles) {
      const leases = createLeases({ store })
      const error = await expectRejection(leases.acquire('k', { waitMs: HOUR_MS }))
      expect(error, String(errno)).toMatchObject({ permanent: true, outcome: 'none', cause: { errno } })
      await leases.close()
    }
  })

  it('an unreachable server and a read-only one are temporary errors', async () => {
    const down = await expectRejection(bench.createStore({}, bench.createPool({ port: await freePort() })).inspect('k'))
    const user = uniqueName('user')
    await bench.createPool().query(`CREATE USER ${user}@'%'`)
    await bench.createPool().query(`GRANT ALL ON test.* TO ${user}@'%'`)
    await bench.createStore().install()
    await bench.createPool().query('SET GLOBAL read_only = 1')
    const replica = await expectRejection(
      bench.createStore({}, bench.createPool({ user })).acquire(makeAcquireRequest(uniqueName(), 'a')),
    )
    await bench.createPool().query('SET GLOBAL read_only = 0')
    expect(down).toMatchObject({ permanent: false, outcome: 'none' })
    expect(replica).toMatchObject({ permanent: false, outcome: 'none', cause: { errno: 1290 } })
  })

  it('a token beyond 2^53 - 1 is refused instead of rounded', async () => {
    const store = bench.createStore()
    const [full, wrong, good] = [uniqueName(), uniqueName(), uniqueName()]
    for (const key of [full, wrong, good]) {
      await acquireOrThrow(store, key, 'a')
      await store.release(makeGrant(key, 'a'))
    }
    const set = 'UPDATE holdfast_lease SET token = ? WHERE lease_key = ?'
    await bench.createPool().query(set, ['9007199254740991', full])
    await bench.createPool().query(set, ['9007199254740993', wrong])
    const answers = await Promise.allSettled(
      [full, good, wrong].map((key) => store.acquire(makeAcquireRequest(key, 'b'))),
    )
    expect(answers.map(({ status }) => status)).toEqual(['rejected', 'fulfilled', 'rejected'])
    expect(await expectRejection(store.acquire(makeAcquireRequest(full, 'c')))).toMatchObject({ outcome: 'none' })
    const look = 'SELECT claim FROM holdfast_lease WHERE lease_key = ?'
    const [[row]] = await bench.sharedPool.query<RowDataPacket[]>(look, [Buffer.from(full)])
    expect(String(row?.claim)).toBe('') // not granted
    expect(await expectRejection(store.inspect(wrong))).toBeInstanceOf(StoreError)
  })

  it('pruning deletes free keys, and tokens go on rising', async () => {
    const store = bench.createStore({ table: uniqueName('pruned') })
    const keys = Array.from({ length: 1_200 }, () => uniqueName())
    // On a busy machine, the last of 1,200 concurrent calls would time out.
    async function inRounds<T>(all: string[], call: (key: string) => Promise<T>) {
      const results: T[] = []
      for (const round of splitIntoChunks(all, 100)) results.push(...(await Promise.all(round.map(call))))
      return results
    }
    const tokens = await inRounds(keys, (key) => acquireOrThrow(store, key, 'a'))
    await inRounds(keys.slice(1), (key) => store.release(makeGrant(key, 'a')))
    expect(await store.prune({ olderThanMs: 60_000 })).toBe(0)
    expect(await store.prune({ olderThanMs: 0 })).toBe(keys.length - 1)
    const again = await inRounds(keys.slice(1), (key) => acquireOrThrow(store, key, 'b'))
    expect(Math.min(...again)).toBeGreaterThan(Math.max(...tokens))
  })

  it('pruning keeps a key with a waiter or an ended claim, a locked row, and a token ahead of the clock', async () => {
    const table = uniqueName('prunes')
    const store = bench.createStore({ table })
    await acquireOrThrow(store, 'waited for', 'one')
    await store.acquire(makeAcquireRequest('waited for', 'two', { queue: { pollMs: HOUR_MS } }))
    await acquireOrThrow(store, 'ahead', 'one', { tokenFloor: 9e15 })
    for (const key of ['waited for', 'ahead']) await store.release(makeGrant(key, 'one'))
    await store.withdraw('remembers', 'late')
    expect(await store.prune({ olderThanMs: 0 })).toBe(0)
    expect(await store.acquire(makeAcquireRequest('waited for', 'three'))).toMatchObject({ because: 'reserved' })
    expect(await store.acquire(makeAcquireRequest('remembers', 'late'))).toMatchObject({ because: 'ended' })
    expect(await acquireOrThrow(store, 'ahead', 'two')).toBe(9e15 + 1)
    expect(await acquireOrThrow(store, 'another', 'one')).toBeLessThan(9e15)
    await store.release(makeGrant('another', 'one'))
    const lock = await lockRow(bench.createPool(), 'another', table)
    expect(await store.prune({ olderThanMs: 0 })).toBe(0)
    await lock.end()
    expect(await store.prune({ olderThanMs: 0 })).toBe(1)
  })

  it('a batch gives the same answers as single operations: ended, revoked, expired, held, with a waiter', async () => {
    const store = bench.createStore()
    const keys = [uniqueName(), uniqueName(), uniqueName()]
    const all = <T>(ask: (key: string) => Promise<T>) => Promise.all(keys.map(ask))
    const renewed = async () => (await store.renew(keys.map((key) => ({ key, claim: 'b', ttlMs: HOUR_MS })))) as unknown
    await all((key) => acquireOrThrow(store, key, 'a'))
    await all((key) => store.release(makeGrant(key, 'a')))
    for (const answer of await all((key) => store.acquire(makeAcquireRequest(key, 'a'))))
      expect(answer).toMatchObject({ because: 'ended' })
    await all((key) => acquireOrThrow(store, key, 'b'))
    for (const answer of await all((key) => store.acquire(makeAcquireRequest(key, 'c'))))
      expect(answer).toMatchObject({ because: 'held' })
    await all((key) => store.revoke(key))
    expect(await renewed()).toEqual(keys.map(() => ({ is: 'lost', reason: 'revoked' })))
    await all((key) => store.release(makeGrant(key, 'b')))
    await all((key) => acquireOrThrow(store, key, 'd'))
    await all((key) => store.acquire(makeAcquireRequest(key, 'e', { queue: { pollMs: HOUR_MS } })))
    await all((key) => expireLease(store, key, 'd'))
    for (const answer of await all((key) => store.release(makeGrant(key, 'd'))))
      expect(answer).toMatchObject({ is: 'lost' })
    for (const answer of await all((key) => store.acquire(makeAcquireRequest(key, 'f'))))
      expect(answer).toMatchObject({ because: 'reserved' })
    await all((key) => acquireOrThrow(store, key, 'e'))
    await all((key) => store.acquire(makeAcquireRequest(key, 'f', { queue: { pollMs: HOUR_MS } })))
    await all((key) => store.release(makeGrant(key, 'e')))
    const kept = await all(async (key) => {
      const look = 'SELECT reserved_us FROM holdfast_lease WHERE lease_key = ?'
      return (await bench.sharedPool.query<RowDataPacket[]>(look, [Buffer.from(key)]))[0][0]?.reserved_us
    })
    expect(Math.min(...kept)).toBeGreaterThan(0)
    for (const answer of await all((key) => store.acquire(makeAcquireRequest(key, 'g'))))
      expect(answer).toMatchObject({ because: 'reserved' })
    await all((key) => acquireOrThrow(store, key, 'f', { ttlMs: 200 }))
    await waitUntil('they have expired again', async () =>
      (await all((key) => store.inspect(key))).every((it) => it?.state === 'free'),
    )
    const late = await store.renew(keys.map((key) => ({ key, claim: 'f', ttlMs: HOUR_MS })))
    expect(late).toEqual(keys.map(() => ({ is: 'lost', reason: 'expired' })))
  })

  it('a locked row does not delay the other keys of its batch', async () => {
    const store = bench.createStore()
    const keys = Array.from({ length: 30 }, () => uniqueName())
    for (const key of keys) await acquireOrThrow(store, key, 'a')
    const [locked = '', ...others] = keys
    const lock = await lockRow(bench.createPool(), locked)
    const outcomes = await store.renew(keys.map((key) => ({ key, claim: 'a', ttlMs: HOUR_MS })))
    expect(outcomes.map(({ is }) => is)).toEqual(['unknown', ...others.map(() => 'renewed')])
    const waits = store.release(makeGrant(locked, 'a'))
    for (const answer of await Promise.all(others.map((key) => store.release(makeGrant(key, 'a'))))) {
      expect(answer.is).toBe('released')
    }
    await lock.end()
    expect(await waits).toEqual({ is: 'released' })
  })
})
