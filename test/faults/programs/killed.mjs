// A process that kills itself in the middle of an operation, right before or after the store's n-th statement.
//
//   node killed.mjs PATH OPERATION N before|after all|writes     N = 0: never
//
// The connection is real. The last argument says whether all its statements are counted, or only the writes. The
// operation `hammer` runs until the test kills it.
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { sqliteStore } from '../../../dist/stores/sqlite/index.js'

const [path, operation, fatalStatementNumber, when, countedStatements] = process.argv.slice(2)
const print = (line) => process.stdout.write(`${JSON.stringify(line)}\n`)
const KEY = 'k'
const TTL_MS = 10_000
const POLL_MS = 1_000

/** The setup's statements are not counted. Counting starts immediately only to test the opening of the store. */
let isCounting = operation === 'open'
let statementCount = 0

function countAndMaybeDie(call) {
  if (!isCounting) return call()
  statementCount++
  const isFatal = statementCount === Number(fatalStatementNumber)
  if (isFatal && when === 'before') process.kill(process.pid, 'SIGKILL')
  const result = call()
  if (isFatal && when === 'after') process.kill(process.pid, 'SIGKILL')
  return result
}

class CountingDatabase extends Database {
  prepare(sql) {
    const statement = super.prepare(sql)
    for (const name of countedStatements === 'all' ? ['run', 'get', 'all'] : ['run']) {
      const call = statement[name].bind(statement)
      Object.defineProperty(statement, name, { value: (...values) => countAndMaybeDie(() => call(...values)) })
    }
    return statement
  }
  exec(sql) {
    return countAndMaybeDie(() => super.exec(sql))
  }
}

/** The time of day stands still, except when an operation changes it. */
let wallMs = Date.now()
const clock = {
  monoMs: () => performance.now(),
  wallMs: () => wallMs,
  setTimer(delayMs, fn) {
    const timer = setTimeout(fn, delayMs)
    return { cancel: () => clearTimeout(timer), keepAlive: (on) => (on ? timer.ref() : timer.unref()) }
  },
}

const store = sqliteStore({ path, Database: CountingDatabase, clock, synchronous: 'full' })
const makeRequest = (claim, overrides) => ({ key: KEY, claim, holder: claim, ttlMs: TTL_MS, ...overrides })
async function acquire(claim, overrides) {
  const response = await store.acquire(makeRequest(claim, overrides))
  if (response.is === 'granted') print({ token: response.token })
  return response
}
const release = (claim) => store.release({ key: KEY, claim, token: 0, holder: claim })
const queue = { pollMs: POLL_MS }

/** The setup of each operation, and the operation itself. */
const operations = {
  open: [async () => {}, async () => {}],
  acquire: [async () => {}, () => acquire('a')],
  'acquire with meta': [async () => {}, () => acquire('a', { meta: { why: 'a test' } })],
  'acquire, refused and queued': [() => acquire('a'), () => acquire('b', { queue })],
  'acquire by the head of the queue': [
    async () => {
      await acquire('a')
      await acquire('b', { queue })
      await release('a')
    },
    () => acquire('b', { queue }),
  ],
  handover: [() => acquire('a'), () => acquire('b', { replaces: 'a' })],
  renew: [() => acquire('a'), () => store.renew(['a', 'b'].map((claim) => ({ key: KEY, claim, ttlMs: TTL_MS })))],
  release: [() => acquire('a'), () => release('a')],
  'release to a queue': [
    async () => {
      await acquire('a')
      await acquire('b', { queue })
    },
    () => release('a'),
  ],
  withdraw: [() => acquire('a'), () => store.withdraw(KEY, 'a')],
  revoke: [() => acquire('a'), () => store.revoke(KEY)],
  'revoke with force': [() => acquire('a'), () => store.revoke(KEY, { force: true })],
  'acquire after the clock was set back': [
    async () => {
      await acquire('a')
      await release('a')
      wallMs -= 3_600_000
    },
    () => acquire('b'),
  ],
  prune: [
    async () => {
      await acquire('a')
      await release('a')
      wallMs += 1_000
    },
    () => store.prune({ olderThanMs: 0 }),
  ],
  hammer: [
    async () => {},
    async () => {
      for (let i = 0; ; i++) {
        wallMs += 1
        await acquire(`a${i}`)
        await acquire(`b${i}`, { queue })
        await store.renew([{ key: KEY, claim: `a${i}`, ttlMs: TTL_MS }])
        if (i % 2 === 0) await release(`a${i}`)
        else await store.withdraw(KEY, `a${i}`)
        await acquire(`b${i}`, { queue })
        await acquire(`c${i}`, { replaces: `b${i}` })
        await release(`c${i}`)
        if (i % 5 === 4) await store.prune({ olderThanMs: 0 })
      }
    },
  ],
}

const [setUp, runOperation] = operations[operation]
await setUp()
print({ ready: true })
isCounting = true
await runOperation()
isCounting = false
