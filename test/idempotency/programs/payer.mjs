// Pays once for each key, on the store that its arguments name. It starts when it reads "go" from stdin, and prints
// each step as a line of JSON, so that a test can kill it at any step.
//   node payer.mjs STORE ADDRESS EFFECTS KEYS MODE [NAME=VALUE ...]
// The effect is a line in the file EFFECTS. Like a payment provider, the file checks no fencing token.
// MODE is `once`, `transaction`, or a negative control on Redis: `naive` or `lock`.
// `hang=before` and `hang=after` stall the work before or after its effect, and `freeze=after` stops the process.
// `workMs` is how long the work continues after its effect, and `times` is the number of concurrent calls per key.
import { appendFileSync } from 'node:fs'
import { fingerprintOf, once, onceInTransaction } from 'holdfast/idempotency'

const FOREVER_MS = 1e9

const [store, address, effectsPath, keys, mode, ...optionArgs] = process.argv.slice(2)
const options = Object.fromEntries(optionArgs.map((pair) => pair.split('=')))
const report = (event) => process.stdout.write(`${JSON.stringify(event)}\n`)
const delay = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

const openers = {
  async sqlite() {
    const { sqliteRecords } = await import('holdfast/sqlite')
    const { default: Database } = await import('libsql')
    return { records: sqliteRecords({ path: address, Database, synchronous: 'normal' }) }
  },
  async redis() {
    const { redisRecords } = await import('holdfast/redis')
    const { Redis } = await import('ioredis')
    const client = new Redis(address)
    return { records: redisRecords(client), client, end: () => client.disconnect() }
  },
  async postgres() {
    const { postgresRecords } = await import('holdfast/postgres')
    const { default: pg } = await import('pg')
    const pool = new pg.Pool({ connectionString: address, max: 3 })
    pool.on('error', () => {})
    const transaction = async (body) => {
      const tx = await pool.connect()
      await tx.query('begin')
      const value = await body(tx)
      await tx.query('commit')
      tx.release()
      return value
    }
    return { records: postgresRecords(pool), transaction, end: () => pool.end() }
  },
  async mysql() {
    const { mysqlRecords } = await import('holdfast/mysql')
    const { createPool } = await import('mysql2/promise')
    const pool = createPool(address)
    const transaction = async (body) => {
      const tx = await pool.getConnection()
      await tx.beginTransaction()
      const value = await body(tx)
      await tx.commit()
      tx.release()
      return value
    }
    return { records: mysqlRecords(pool), transaction, end: () => pool.end() }
  },
}
const { records, client, transaction, end } = await openers[store]()

/** `once` as it is often written: check for a result, run the work, and store the result. */
async function naiveOnce(key, work) {
  const storedResult = await client.get(`naive:${key}`)
  if (storedResult !== null) return JSON.parse(storedResult)
  const result = await work({ key, attempt: 1 })
  await client.set(`naive:${key}`, JSON.stringify(result))
  return result
}

/** The same under a lock with a TTL. Once the lock expires, nothing shows that a run had started. */
async function lockedOnce(key, work) {
  const storedResult = await client.get(`naive:${key}`)
  if (storedResult !== null) return JSON.parse(storedResult)
  if ((await client.set(`lock:${key}`, '1', 'PX', Number(options.ttlMs ?? 30_000), 'NX')) === null)
    throw new Error('locked')
  const result = await work({ key, attempt: 1 })
  await client.set(`naive:${key}`, JSON.stringify(result))
  return result
}

async function work({ key, attempt, afterUnknown, signal }) {
  signal?.addEventListener('abort', () => report({ aborted: signal.reason.code }))
  report({ running: key, attempt, afterUnknown })
  if (options.hang === 'before') await delay(FOREVER_MS)

  appendFileSync(effectsPath, `${key} ${process.pid}\n`)
  report({ effect: key })

  if (options.hang === 'after') await delay(FOREVER_MS)
  if (options.freeze === 'after') process.kill(process.pid, 'SIGSTOP')
  await delay(Number(options.workMs ?? 0))
  return { paidBy: process.pid }
}

async function pay(key) {
  const onceOptions = {
    key,
    fingerprint: fingerprintOf({ amount: 100 }),
    ttlMs: Number(options.ttlMs ?? 30_000),
    waitMs: Number(options.waitMs ?? 30_000),
    onUnknown: options.onUnknown ?? 'stop',
  }
  if (mode === 'naive') return await naiveOnce(key, work)
  if (mode === 'lock') return await lockedOnce(key, work)
  if (mode === 'transaction') return await transaction((tx) => onceInTransaction(tx, records, onceOptions, work))
  return await once(records, onceOptions, work)
}

async function payAndReport(key) {
  try {
    report({ paid: key, ...(await pay(key)) })
  } catch (error) {
    report({ failed: key, code: error.code, message: error.message, outcome: error.outcome?.is })
  }
}

report({ ready: process.pid })
for await (const line of process.stdin) {
  if (String(line).includes('go')) break
}

const times = Number(options.times ?? 1)
for (const key of keys.split(',')) await Promise.all(Array.from({ length: times }, () => payAndReport(key)))

await records.close()
await end?.()
report({ done: true })
process.exit(0)
