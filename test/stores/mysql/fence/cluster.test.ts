// Fences with pools on two primaries: Galera on MariaDB, and a multi-primary group on MySQL. Guarantee G7.
// Each late write that was once possible has a test in the full run, on Galera. The rest runs only in the soak.
import type { Pool, PoolConnection } from 'mysql2/promise'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { onceInTransaction } from '../../../../src/idempotency/index.js'
import type { Grant } from '../../../../src/protocol/contract.js'
import { classifyError, errorCodeOf } from '../../../../src/stores/mysql/driver/failure.js'
import { createOrmConnection } from '../../../../src/stores/mysql/driver/orm.js'
import { type MysqlFenceConnection, mysqlFence, mysqlRecords, mysqlStore } from '../../../../src/stores/mysql/index.js'
import { detectOrm } from '../../../../src/stores/shared/sql/orms.js'
import { grantWithToken, OLD_TOKEN, OLDER_THAN_A_WEEK, RECENT_TOKEN } from '../../../fence/prune-cases.js'
import { SOAK } from '../../../runner/soak.js'
import { isMysql } from '../../../servers/mysql.js'
import { canStartCluster } from '../../../servers/mysql-cluster.js'
import { waitUntil } from '../../../servers/waiting.js'
import { loadOrms, type OrmName } from '../../shared/sql/opened-orm.js'
import { ClusterFixture, type NodeIndex, queryRows } from '../cluster-fixture.js'
import { acquireOrThrow, expectRejection, makeAcquireRequest, makeGrant, uniqueName } from '../harness.js'

type Fenced = (grant: Grant, work?: (tx: MysqlFenceConnection) => Promise<unknown>) => Promise<unknown>

const inSoak = it.runIf(SOAK)

const fence = mysqlFence({ onEvent() {} })
const concurrent = mysqlFence({ concurrent: true, onEvent() {} })

/** A group reports 1180 if it has rolled the transaction back for one of another member just before the commit. */
const isConflict = (error: unknown): boolean => classifyError(error) === 'conflict' || errorCodeOf(error) === 1180

async function inTransaction<T>(pool: Pool, work: (tx: PoolConnection) => Promise<T>): Promise<T> {
  const tx = await pool.getConnection()
  try {
    await tx.beginTransaction()
    const result = await work(tx)
    await tx.commit()
    return result
  } finally {
    await tx.rollback().finally(() => tx.release())
  }
}

describe.runIf(canStartCluster && (SOAK || !isMysql))('with two primaries', () => {
  const bench = ClusterFixture.forSuite()
  const { cluster } = bench

  beforeAll(() =>
    bench.runAndReplicate(
      fence.schema,
      'CREATE TABLE history (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(40), token BIGINT, seen INT, KEY (name))',
      'CREATE TABLE digits (n INT PRIMARY KEY)',
      'INSERT INTO digits VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)',
      'CREATE TABLE batch (id INT PRIMARY KEY, n INT, KEY (n))',
      `INSERT INTO batch SELECT a.n + 10 * b.n + 100 * c.n + 1000 * d.n + 10000 * e.n, 0
        FROM digits a, digits b, digits c, digits d, digits e WHERE e.n < 3`,
    ),
  )

  /** The other node needs a moment to apply this update, and applies later transactions only afterwards. */
  async function delayOtherNode(node: NodeIndex): Promise<void> {
    await cluster.waitForReplication()
    await bench.createPool(node).query('UPDATE batch SET n = n + 1')
  }

  /** Counts the rows of the resource, and adds one. Two such transactions write no common row, except the fence's. */
  const count = (grant: Grant) => async (tx: MysqlFenceConnection) => {
    const [rows] = await tx.query('SELECT id FROM history WHERE name = ?', [grant.key])
    const values = [grant.key, grant.token, (rows as unknown[]).length]
    await tx.query('INSERT INTO history (name, token, seen) VALUES (?, ?, ?)', values)
  }

  async function historyOf(key: string): Promise<{ tokens: number[]; seen: number[] }> {
    await cluster.waitForReplication()
    const rows = await queryRows(bench.createPool(0), 'SELECT token, seen FROM history WHERE name = ? ORDER BY seen', [
      key,
    ])
    return { tokens: rows.map(({ token }) => token), seen: rows.map(({ seen }) => seen) }
  }

  const upTo = (length: number): number[] => Array.from({ length }, (_, i) => i)

  const admitting =
    (one: typeof fence) =>
    (node: NodeIndex): Fenced => {
      const pool = bench.createPool(node)
      return (grant, work) => inTransaction(pool, (tx) => one.admit(tx, grant).then(() => work?.(tx)))
    }

  const through =
    (name: OrmName) =>
    async (node: NodeIndex): Promise<Fenced> => {
      const orm = await (await loadOrms())[name]({ engine: 'mysql', url: bench.url(node) })
      onTestFinished(async () => void (await orm.close()))
      return (grant, work) =>
        orm.transaction(async (tx) => {
          await concurrent.admit(tx, grant)
          return work?.(createOrmConnection(detectOrm(tx) as never, tx))
        })
    }

  function transacting(node: NodeIndex): Fenced {
    const pool = bench.createPool(node)
    return (grant, work) => fence.transaction(pool, grant, work)
  }

  const ORMS: OrmName[] = SOAK ? ['TypeORM', 'Prisma'] : []
  // On a busy machine, importing the ORMs would use up half of the first test's time.
  if (SOAK) beforeAll(loadOrms)

  describe.each<readonly [string, (node: NodeIndex) => Fenced | Promise<Fenced>]>([
    ['transaction', transacting],
    ['admit', admitting(fence)],
    ['a concurrent admit', admitting(concurrent)],
    ...ORMS.map((name) => [`a concurrent admit through ${name}`, through(name)] as const),
  ])('%s', (_, open) => {
    it('a stale holder cannot commit on a node that has yet to apply the write of the next holder', async () => {
      const [near, far, key] = [await open(0), await open(1), uniqueName()]
      const [old, next] = [makeGrant(key, 'old', 1), makeGrant(key, 'next', 2)]
      await near(old).then(() => near(old))
      await far(makeGrant(uniqueName(), 'opens a connection'))
      await delayOtherNode(1)
      await far(next, count(next))
      await expectRejection(near(old, count(old)))
      expect((await historyOf(key)).tokens).toEqual([2])
    })

    inSoak('simultaneous transactions of one holder all commit, one at a time', async () => {
      const [fenced, grant] = [await open(0), makeGrant(uniqueName(), 'a')]
      for (const _round of ['raises the token', 'repeats it']) {
        await Promise.all(upTo(4).map(() => fenced(grant, count(grant))))
      }
      expect((await historyOf(grant.key)).seen).toEqual(upTo(8))
      const row = 'SELECT admissions FROM holdfast_fence WHERE resource = ?'
      expect(await queryRows(bench.createPool(1), row, [grant.key])).toEqual([{ admissions: 8 }])
    })

    inSoak('under forced handovers between the nodes, each transaction sees all earlier ones', async () => {
      const [nodes, key] = [[await open(0), await open(1)], uniqueName()]
      const store = mysqlStore(bench.createPool(0))
      const holders: Promise<void>[] = []
      let isOver = false
      try {
        for (const turn of upTo(12)) {
          const grant = makeGrant(key, `claim ${turn}`, await acquireOrThrow(store, key, `claim ${turn}`))
          let commits = 0
          const write = async (): Promise<void> => {
            while (!isOver) {
              const error = await (nodes[turn % 2] as Fenced)(grant, count(grant)).then(() => void commits++, Object)
              if (error instanceof StaleTokenError) return
            }
          }
          holders.push(write())
          await waitUntil('three commits of the new holder', () => commits >= 3, 60_000)
          await store.revoke(key, { force: true })
        }
      } finally {
        isOver = true
        await Promise.all(holders)
        await store.close()
      }
      const { tokens, seen } = await historyOf(key)
      expect(seen).toEqual(upTo(seen.length))
      expect(tokens).toEqual([...tokens].sort((a, b) => a - b))
      expect(new Set(tokens).size).toBe(12)
    })
  })

  inSoak('simultaneous transactions of one holder on both nodes either commit in order or get a conflict', async () => {
    const [nodes, grant] = [[transacting(0), transacting(1)], makeGrant(uniqueName(), 'a')]
    const outcomes = await Promise.allSettled(upTo(12).map((i) => nodes[i % 2]?.(grant, count(grant))))
    const errors = outcomes.flatMap((outcome) => (outcome.status === 'rejected' ? [outcome.reason] : []))
    expect(errors.filter((error) => !isConflict(error))).toEqual([])
    expect(errors.length).toBeLessThan(12)
    expect((await historyOf(grant.key)).seen).toEqual(upTo(12 - errors.length))
  })

  it.each([
    ['transaction', transacting],
    ['admit', admitting(concurrent)],
  ])('a nested %s of the same holder is rejected, also while another transaction waits', async (_, open) => {
    const [pool, inner, grant] = [bench.createPool(0), open(0), makeGrant(uniqueName(), 'a')]
    await fence.transaction(pool, grant)
    let [isOpen, isWaitedFor] = [false, false]
    const outer = fence.transaction(pool, grant, async (tx) => {
      isOpen = true
      await waitUntil('another transaction waits', () => isWaitedFor)
      await expect(inner(grant, count(grant))).rejects.toThrow('was started inside another one')
      await count(grant)(tx)
    })
    await waitUntil('the outer transaction is open', () => isOpen)
    const waiting = fence.transaction(pool, grant, count(grant))
    isWaitedFor = true
    await Promise.all([outer, waiting])
    expect((await historyOf(grant.key)).seen).toEqual([0, 1])
  })

  it('inside a transaction, the holder may admit on its tx, use another resource, and start a later one', async () => {
    const [pool, grant] = [bench.createPool(0), makeGrant(uniqueName(), 'a')]
    let later: Promise<unknown> | undefined
    await fence.transaction(pool, grant, async (tx) => {
      await concurrent.admit(tx, grant)
      await fence.transaction(pool, makeGrant(uniqueName(), 'a'))
      await count(grant)(tx)
      later = fence.transaction(pool, grant, count(grant))
    })
    await later
    expect((await historyOf(grant.key)).seen).toEqual([0, 1])
  })

  inSoak('a nested admit inside an admit fails at the lock timeout', async () => {
    const [pool, grant] = [bench.createPool(0), makeGrant(uniqueName(), 'a')]
    const nested = admitting(concurrent)(0)(grant, () =>
      inTransaction(pool, (tx) => tx.query('SET innodb_lock_wait_timeout = 1').then(() => concurrent.admit(tx, grant))),
    )
    expect(errorCodeOf(await expectRejection(nested))).toBe(1205)
  })

  it('a user with privileges on the fence table alone also writes its row in each transaction', async () => {
    await bench.runAndReplicate('CREATE USER writer', 'GRANT SELECT, INSERT, UPDATE ON holdfast_fence TO writer')
    // The process remembers the kind of server for each default database, so this pool has none.
    const pool = bench.createPool(1, { user: 'writer', database: '' })
    const [limited, grant] = [mysqlFence({ database: 'test' }), makeGrant(uniqueName(), 'a')]
    for (const _ of upTo(3)) await limited.transaction(pool, grant)
    const row = 'SELECT admissions FROM test.holdfast_fence WHERE resource = ?'
    expect(await queryRows(pool, row, [grant.key])).toEqual([{ admissions: 3 }])
  })

  it('prune on a lagging node keeps the token that a new holder has stored on the other node', async () => {
    const [near, far, key] = [bench.createPool(0), bench.createPool(1), uniqueName('pruned')]
    await fence.transaction(near, grantWithToken(key, OLD_TOKEN))
    await delayOtherNode(1)
    await fence.transaction(far, grantWithToken(key, RECENT_TOKEN))
    expect(await fence.prune(near, { ...OLDER_THAN_A_WEEK, prefix: key }).catch(classifyError)).toBeOneOf([
      0,
      'conflict',
    ])
    await cluster.waitForReplication()
    await expect(fence.transaction(near, grantWithToken(key, OLD_TOKEN))).rejects.toThrow(StaleTokenError)
  })

  inSoak('onceInTransaction commits once, although a lagging node runs the function again', async () => {
    const records = mysqlRecords(bench.createPool(0))
    await records.install()
    const grant = makeGrant(uniqueName(), 'a')
    const attempt = (node: NodeIndex) =>
      inTransaction(bench.createPool(node), (tx) =>
        onceInTransaction(tx, records, { key: grant.key, fingerprint: 'same' }, () => count(grant)(tx)),
      )
    await delayOtherNode(1)
    await attempt(1)
    await attempt(0).catch((error: unknown) => expect(isConflict(error)).toBe(true))
    await cluster.waitForReplication()
    await attempt(0)
    await records.close?.()
    expect((await historyOf(grant.key)).seen).toEqual([0])
  })

  inSoak("whileHeld blocks a new grant on the store's node, and not from another node", async () => {
    const store = mysqlStore(bench.createPool(0))
    async function isGrantedMeanwhile(node: NodeIndex): Promise<boolean> {
      const key = uniqueName()
      const grant = makeGrant(key, 'old', await acquireOrThrow(store, key, 'old'))
      await store.release(grant)
      await cluster.waitForReplication()
      const tx = await bench.createPool(node).getConnection()
      await tx.beginTransaction()
      await fence.whileHeld(tx, grant)
      const answer = await store
        .acquire(makeAcquireRequest(key, 'next'), node === 0 ? { timeoutMs: 1_000 } : {})
        .catch(() => undefined)
      tx.destroy()
      return answer?.is === 'granted'
    }
    expect([await isGrantedMeanwhile(0), await isGrantedMeanwhile(1)]).toEqual([false, true])
    await store.close()
  })

  it.runIf(isMysql)('transactions overlap with a single primary, and write the row after a switch back', async () => {
    await bench.runAndReplicate('CREATE DATABASE switched', 'CREATE TABLE switched.holdfast_fence LIKE holdfast_fence')
    const [pool, grant] = [bench.createPool(0, { database: 'switched' }), makeGrant(uniqueName(), 'a')]
    const admissions = async () => (await queryRows(pool, 'SELECT admissions FROM holdfast_fence'))[0]?.admissions
    const [{ uuid } = {}] = (await queryRows(pool, 'SELECT @@server_uuid AS uuid')) as { uuid?: string }[]
    await pool.query('SELECT group_replication_switch_to_single_primary_mode(?)', [uuid])
    await fence.transaction(pool, grant)
    await fence.transaction(pool, grant, () => fence.transaction(pool, grant))
    expect(await admissions()).toBe(1)
    await pool.query('SELECT group_replication_switch_to_multi_primary_mode()')
    await fence.transaction(pool, grant)
    expect(await admissions()).toBe(2)
  })
})
