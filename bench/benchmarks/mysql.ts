// Measures acquiring and releasing an uncontended lock in MariaDB. The baseline is the simplest lock that issues a
// fencing token: an upsert to acquire, and a conditional update to release.
import { randomUUID } from 'node:crypto'
import { mysqlStore } from 'holdfast/mysql'
import type { ResultSetHeader, RowDataPacket } from 'mysql2/promise'
import { type Call, type Defer, HOLDFAST, MANY, ONE, type Rates } from '../harness/benchmark.js'
import { acquireSubject, TTL_MS, workerKey } from '../measure/locks.js'
import { mysqlPool } from '../measure/mysql.js'

const UPSERT = `INSERT INTO naive_lease (lease_key, token, claim, expires)
  VALUES (?, TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)), ?, UTC_TIMESTAMP(6) + INTERVAL ? MICROSECOND)
  ON DUPLICATE KEY UPDATE claim = IF(expires < UTC_TIMESTAMP(6), VALUES(claim), claim),
    token = IF(claim = VALUES(claim), GREATEST(token + 1, VALUES(token)), token),
    expires = IF(claim = VALUES(claim), VALUES(expires), expires)
  RETURNING token, claim`
const UPDATE = `UPDATE naive_lease SET expires = '1970-01-02'
  WHERE lease_key = ? AND claim = ? AND expires > UTC_TIMESTAMP(6)`

async function upsertAndUpdate(defer: Defer): Promise<Call> {
  const pool = await mysqlPool(defer)
  await pool.query(
    'CREATE TABLE naive_lease (lease_key VARCHAR(190) PRIMARY KEY, token BIGINT, claim CHAR(36), expires DATETIME(6))',
  )
  return async (worker, n) => {
    const key = workerKey('raw', worker, n)
    const claim = randomUUID()
    const [[granted]] = await pool.execute<RowDataPacket[]>(UPSERT, [key, claim, TTL_MS * 1000])
    if (granted?.claim !== claim) throw new Error('not granted')
    const [{ affectedRows }] = await pool.execute<ResultSetHeader>(UPDATE, [key, claim])
    if (affectedRows !== 1) throw new Error('not released')
  }
}

async function getLock(defer: Defer): Promise<Call> {
  const pool = await mysqlPool(defer)
  return async (worker, n) => {
    const values = [workerKey('named', worker, n)]
    const session = await pool.getConnection()
    try {
      await session.execute('DO GET_LOCK(?, 0)', values)
      await session.execute('DO RELEASE_LOCK(?)', values)
    } finally {
      session.release()
    }
  }
}

export default {
  title: 'Acquire and release in MariaDB',
  seconds: 0.56,
  comparisons: [
    {
      columns: [ONE, MANY],
      baseline: { name: 'upsert, update', open: upsertAndUpdate },
      subjects: [
        acquireSubject(async (defer) => mysqlStore(await mysqlPool(defer))),
        { name: 'GET_LOCK', against: HOLDFAST, open: getLock },
      ],
    },
  ],
} satisfies Rates
