// A process that holds leases in a SQLite file, and writes two registers: `plain` has no fence, and `fenced` has one.
//
//   node holder.mjs STORE_PATH REGISTERS_PATH HOLDER_NAME [naive]
//
// It reads commands from stdin, one JSON object { id, do, … } per line, and replies with { re: id, … }. It also prints
// its history for the checkers, with times in µs on the machine's monotonic clock.
//
//   time                              replies with the current time
//   acquire    key ttlMs waitMs       acquires the lease; also takes renewEveryMs
//   check      key freeze             reads `held`; with `freeze`, it then stops itself before the next command
//   write      key                    writes both registers, without checking the lease
//   release    key                    prints the holding period, and releases
//   hold       key ttlMs windDownMs   runs work that ends `windDownMs` after its signal aborts
//   startLoop  key ttlMs freezeEvery  acquires, writes and releases in a loop; freezes every `freezeEvery` rounds
//   stopLoop                          ends the loop, which then prints its errors and the number of rejected writes
//   exit                              releases everything and exits; SIGTERM closes the client first, which drains
import { createInterface } from 'node:readline'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { createLeases, StaleTokenError, setLogger } from '../../../dist/index.js'
import { sqliteFence, sqliteStore } from '../../../dist/stores/sqlite/index.js'

setLogger({ warn() {}, error() {} }) // The tests cause failures on purpose.

const [storePath, registersPath, name, mode] = process.argv.slice(2)
const print = (line) => process.stdout.write(`${JSON.stringify(line)}\n`)
const nowUs = () => Number(process.hrtime.bigint()) / 1000

const db = new Database(registersPath)
db.exec('PRAGMA busy_timeout = 200')
db.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF')
db.exec(`CREATE TABLE IF NOT EXISTS register (name TEXT PRIMARY KEY, token INTEGER, holder TEXT);
  CREATE TABLE IF NOT EXISTS written (seq INTEGER PRIMARY KEY AUTOINCREMENT, register TEXT, token INTEGER, holder TEXT)`)

const fence = sqliteFence()
const leases = createLeases({
  store: sqliteStore({ path: storePath, Database }),
  holder: name,
  onEvent: (event) => {
    if (event.type === 'lost') print({ lost: event.reason, token: event.token, atUs: nowUs() })
  },
})
/** The lease and the holding period of each key that the `acquire` command got. */
const acquired = new Map()

/** The naive holder, a negative control, considers itself the holder until it releases. */
const isHolder = (lease) => mode === 'naive' || lease.held

/**
 * Tracks the period in which this process considered itself the holder. It runs from just after the first successful
 * check to just before the last one, so a freeze between a check and a clock reading cannot lengthen it.
 */
function trackPeriod(lease, key) {
  const bounds = { fromUs: undefined, untilUs: undefined }
  const checkHeld = () => {
    const beforeUs = nowUs()
    if (!isHolder(lease)) return false
    bounds.fromUs ??= nowUs()
    bounds.untilUs = beforeUs
    return true
  }
  const timer = setInterval(checkHeld, 2)
  return {
    checkHeld,
    end() {
      clearInterval(timer)
      if (bounds.fromUs < bounds.untilUs) print({ period: key, token: lease.token, holder: name, ...bounds })
    },
  }
}

function inTransaction(body) {
  db.exec('BEGIN IMMEDIATE')
  try {
    body()
    db.exec('COMMIT')
  } catch (error) {
    try {
      db.exec('ROLLBACK')
    } catch {}
    throw error
  }
}

function writeRegister(register, token) {
  db.prepare('REPLACE INTO register (name, token, holder) VALUES (?, ?, ?)').run(register, token, name)
  db.prepare('INSERT INTO written (register, token, holder) VALUES (?, ?, ?)').run(register, token, name)
}

function write({ grant }) {
  inTransaction(() => writeRegister('plain', grant.token))
  try {
    inTransaction(() => {
      fence.admit(db, grant)
      writeRegister('fenced', grant.token)
    })
    return 'admitted'
  } catch (error) {
    if (error instanceof StaleTokenError) return 'stale'
    throw error
  }
}

async function acquire(key, options) {
  const askedUs = nowUs()
  const lease = await leases.acquire(key, options)
  print({ granted: key, token: lease.token, holder: name, askedUs, answeredUs: nowUs() })
  return lease
}

function freezeSelf() {
  process.kill(process.pid, 'SIGSTOP')
}

let isLooping = false
const errorCounts = {}
let rejectedWrites = 0

async function runLoop({ key, ttlMs, freezeEvery = 0 }) {
  for (let round = 1; isLooping; round++) {
    try {
      const lease = await acquire(key, { ttlMs, waitMs: 5_000 })
      const period = trackPeriod(lease, key)
      try {
        for (let i = 0; i < 3 && period.checkHeld(); i++) {
          if (i === 1 && freezeEvery > 0 && round % freezeEvery === 0) freezeSelf()
          if (write(lease) === 'stale') rejectedWrites++
          await new Promise((resolve) => setTimeout(resolve, 1))
        }
      } finally {
        period.checkHeld()
        period.end()
        await lease.release()
      }
    } catch (error) {
      const kind = error.code ?? error.message
      errorCounts[kind] = (errorCounts[kind] ?? 0) + 1
      if (Object.keys(errorCounts).length > 20) throw error
    }
  }
}

/** A command returns its reply, or sends it through its second parameter. */
const commands = {
  time: () => ({ wallMs: Date.now(), monoUs: nowUs() }),
  async acquire({ key, ttlMs, renewEveryMs, waitMs = 0 }) {
    try {
      const lease = await acquire(key, { ttlMs, renewEveryMs, waitMs })
      acquired.set(key, { lease, period: trackPeriod(lease, key) })
      return { is: 'granted', token: lease.token }
    } catch (error) {
      return { is: 'failed', code: error.code, message: error.message, outcome: error.outcome }
    }
  },
  check({ key, freeze = false }, reply) {
    const { lease, period } = acquired.get(key)
    reply({ atUs: nowUs(), held: period.checkHeld(), remainingMs: lease.remainingMs })
    if (freeze) freezeSelf()
  },
  write: ({ key }) => ({ fenced: write(acquired.get(key).lease) }),
  async release({ key }) {
    const { lease, period } = acquired.get(key)
    period.checkHeld()
    period.end()
    acquired.delete(key)
    return { released: await lease.release() }
  },
  async hold({ key, ttlMs, windDownMs, waitMs = 10_000 }) {
    try {
      await leases.hold(key, { ttlMs, waitMs }, async (lease) => {
        print({ holding: key, token: lease.token, atUs: nowUs() })
        await new Promise((resolve) => lease.signal.addEventListener('abort', resolve))
        print({ abortedBy: lease.signal.reason.reason, heldStill: lease.held })
        await new Promise((resolve) => setTimeout(resolve, windDownMs))
        print({ workEnded: key, heldStill: lease.held, atUs: nowUs() })
      })
      return { is: 'done' }
    } catch (error) {
      return { is: 'failed', code: error.code, message: error.message }
    }
  },
  startLoop(options) {
    isLooping = true
    void runLoop(options).then(() => print({ loopStopped: true, errorCounts, rejectedWrites }))
    return {}
  },
  stopLoop() {
    isLooping = false
    return {}
  },
  async exit() {
    await Promise.all([...acquired.values()].map(({ lease }) => lease.release()))
    await closeAndExit()
  },
}

async function closeAndExit() {
  await leases.close().catch((error) => print({ closing: error.code }))
  print({ closed: true, atUs: nowUs() })
  process.exit(0)
}
process.on('SIGTERM', closeAndExit)

createInterface({ input: process.stdin }).on('line', async (line) => {
  const { id, do: command, ...details } = JSON.parse(line)
  const reply = (result) => print({ re: id, ...result })
  const result = await commands[command](details, reply)
  if (result !== undefined) reply(result)
})
print({ ready: true })
