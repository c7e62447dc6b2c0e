// The writes that the fence benchmarks compare. For each driver, the same row is written through a fence, with a
// hand-written token check, and without any check.
import type { Grant } from 'holdfast'
import { mongodbFence } from 'holdfast/mongodb'
import { mysqlFence } from 'holdfast/mysql'
import { postgresFence } from 'holdfast/postgres'
import { redisFence } from 'holdfast/redis'
import type { Redis } from 'ioredis5'
import type { ClientSession, Db } from 'mongodb'
import type { Pool, RowDataPacket } from 'mysql2/promise'
import type pg from 'pg'
import type { Sql, TransactionSql } from 'postgres'

export const BY_HAND = 'by hand'
export const UNFENCED = 'unfenced'
const UPDATE = 'update counter set n = n + 1 where id = 1'
const POSTGRES_UPSERT =
  'insert into by_hand values ($1, $2) on conflict (name) do update set token = greatest(by_hand.token, $2) returning token'
const SETUP_STATEMENTS = [
  'create table if not exists by_hand (name varchar(100) primary key, token bigint)',
  'create table if not exists counter (id int primary key, n bigint)',
  'delete from counter',
  'insert into counter values (1, 0)',
]

/** The methods of making one write, keyed by the name of their row in the table. */
export type Writes<Method extends string> = Record<
  Method | typeof BY_HAND | typeof UNFENCED,
  (grant: Grant) => Promise<unknown>
>

interface SqlConnection {
  query(sql: string): Promise<unknown>
  release(): void
}

async function inTransaction(tx: SqlConnection, check: () => Promise<unknown>): Promise<void> {
  try {
    await tx.query('begin')
    await check()
    await tx.query(UPDATE)
    await tx.query('commit')
  } finally {
    tx.release()
  }
}

const noCheck = async (): Promise<void> => {}

function assertAdmitted(storedToken: unknown, { token }: Grant): void {
  if (Number(storedToken) !== token) throw new Error('not admitted')
}

export async function withPg(pool: pg.Pool): Promise<Writes<'admit' | 'transaction'>> {
  const fence = postgresFence()
  for (const sql of SETUP_STATEMENTS) await pool.query(sql)
  await fence.install(pool)
  return {
    async [BY_HAND](grant) {
      const tx = await pool.connect()
      await inTransaction(tx, async () => {
        const { rows } = await tx.query(POSTGRES_UPSERT, [grant.key, grant.token])
        assertAdmitted(rows[0].token, grant)
      })
    },
    [UNFENCED]: () => pool.connect().then((tx) => inTransaction(tx, noCheck)),
    admit: (grant) => pool.connect().then((tx) => inTransaction(tx, () => fence.admit(tx, grant))),
    transaction: (grant) => fence.transaction(pool, grant, (tx) => tx.query(UPDATE)),
  }
}

export async function withPostgresJs(sql: Sql): Promise<Writes<'admit' | 'transaction'>> {
  const fence = postgresFence()
  for (const text of SETUP_STATEMENTS) await sql.unsafe(text)
  await fence.install(sql)
  const afterCheck = (check: (tx: TransactionSql) => Promise<unknown>) =>
    sql.begin((tx) => check(tx).then(() => tx.unsafe(UPDATE)))
  return {
    [BY_HAND]: (grant) =>
      afterCheck(async (tx) => {
        // Prepare the statement, as postgres.js does for a tagged template.
        const [row] = await tx.unsafe(POSTGRES_UPSERT, [grant.key, grant.token], { prepare: true })
        assertAdmitted(row?.token, grant)
      }),
    [UNFENCED]: () => afterCheck(noCheck),
    admit: (grant) => afterCheck((tx) => fence.admit(tx, grant)),
    transaction: (grant) => fence.transaction(sql, grant, (tx) => tx.unsafe(UPDATE)),
  }
}

export async function withMysql2(pool: Pool): Promise<Writes<'admit' | 'transaction'>> {
  const fence = mysqlFence()
  for (const sql of SETUP_STATEMENTS) await pool.query(sql)
  await fence.install(pool)
  const upsert =
    'INSERT INTO by_hand VALUES (?, ?) ON DUPLICATE KEY UPDATE token = GREATEST(token, VALUES(token)) RETURNING token'
  return {
    async [BY_HAND](grant) {
      const tx = await pool.getConnection()
      await inTransaction(tx, async () => {
        const [[row]] = await tx.query<RowDataPacket[]>(upsert, [grant.key, grant.token])
        assertAdmitted(row?.token, grant)
      })
    },
    [UNFENCED]: () => pool.getConnection().then((tx) => inTransaction(tx, noCheck)),
    admit: (grant) => pool.getConnection().then((tx) => inTransaction(tx, () => fence.admit(tx, grant))),
    transaction: (grant) => fence.transaction(pool, grant, (tx) => tx.query(UPDATE)),
  }
}

export async function withMongodb(db: Db): Promise<Writes<'admit' | 'transaction'>> {
  const fence = mongodbFence(db)
  const tokens = await db.createCollection<{ _id: string; token: number; checks: number }>('by_hand')
  const counter = db.collection<{ _id: number; n: number }>('counter')
  await counter.updateOne({ _id: 1 }, { $set: { n: 0 } }, { upsert: true })
  const update = (session: ClientSession) => counter.updateOne({ _id: 1 }, { $inc: { n: 1 } }, { session })
  const inSession = (check: (session: ClientSession) => Promise<unknown>) =>
    db.client.withSession((session) => session.withTransaction(() => check(session).then(() => update(session))))
  return {
    [BY_HAND]: (grant) =>
      inSession(async (session) => {
        // Increment `checks`, because a transaction only conflicts with the next holder's if it changes the document.
        const raiseToken = { $max: { token: grant.token }, $inc: { checks: 1 } }
        const options = { session, upsert: true, returnDocument: 'after' } as const
        assertAdmitted((await tokens.findOneAndUpdate({ _id: grant.key }, raiseToken, options))?.token, grant)
      }),
    [UNFENCED]: () => inSession(noCheck),
    admit: (grant) => inSession((session) => fence.admit(session, grant)),
    transaction: (grant) => fence.transaction(grant, update),
  }
}

export async function withIoredis(redis: Redis): Promise<Writes<'set'>> {
  const fence = redisFence(redis)
  await fence.install()
  const script = `local admitted = redis.call('GET', KEYS[1])
if admitted and tonumber(admitted) > tonumber(ARGV[1]) then return admitted end
redis.call('MSET', KEYS[1], ARGV[1], KEYS[2], ARGV[2])
return ARGV[1]`
  const sha = String(await redis.script('LOAD', script))
  return {
    [BY_HAND]: async (grant) =>
      assertAdmitted(await redis.evalsha(sha, 2, grant.key, 'state', grant.token, 'paid'), grant),
    [UNFENCED]: () => redis.set('state', 'paid'),
    set: (grant) => fence.set(grant, 'state', 'paid'),
  }
}

/** How much the key's number and the token increase from one call to the next. */
export const GRANT_STEPS = {
  'new token': { key: 0, token: 1 },
  'repeated token': { key: 0, token: 0 },
  'new key': { key: 1, token: 1 },
}

/** Returns a function that builds the grant for the n-th call. Each `name` has separate keys. */
export function grantSequence(name: string, step: { key: number; token: number }): (n: number) => Grant {
  // Most stores issue timestamps in µs, and the Redis fence rejects those from before its `install`.
  const firstToken = (Date.now() + 1) * 1_000
  return (n) => {
    const token = firstToken + n * step.token
    return { key: `${name}:${n * step.key}`, token, claim: `claim ${token}`, holder: 'bench' }
  }
}
