// A worker process of `processes.test.ts`, which `fleet.ts` starts. It writes rows with consecutive numbers (`n`) into
// a fenced Postgres table, and prints a line of JSON for each result. It keeps the last number in memory, so two
// concurrent writers would write a number twice.
import { setTimeout } from 'node:timers/promises'
import { createLeases, setLogger, systemClock } from 'holdfast'
import { postgresFence, postgresStore } from 'holdfast/postgres'
import pg from 'pg'

setLogger({ warn() {}, error() {} }) // The tests cause failures on purpose.

const {
  mode,
  name,
  storeUrl,
  databaseUrl,
  ttlMs,
  renewEveryMs,
  everyMs,
  aheadMs = 0,
  fenced = true,
} = JSON.parse(process.argv[2])

const printEvent = (event) => console.log(JSON.stringify(event))

const pool = new pg.Pool({ connectionString: databaseUrl })
const fence = postgresFence()
const leases = createLeases({
  store: await openStore(),
  holder: String(process.pid),
  ttlMs,
  renewEveryMs,
  callTimeoutMs: ttlMs / 3,
  drainMs: 60_000,
  clock: { ...systemClock, wallMs: () => Date.now() + aheadMs },
  onEvent: (event) =>
    ['work-failed', 'run-skipped', 'lost'].includes(event.type) && printEvent({ ...event, cause: String(event.cause) }),
})

// The empty write flushes the printed events before the process exits.
process.once('SIGTERM', () => leases.close().then(() => process.stdout.write('', () => process.exit(0))))
process.once('disconnect', () => process.exit(1))

/** Defined while the test waits for this process to freeze at its next write. */
let freezeRequest
process.on('message', (message) => {
  if (message === 'freeze') freezeAtNextWrite()
  if (message === 'revoke') leases.revoke(name).catch(() => {})
})

/**
 * If no write comes within a TTL, this process has lost its lease. It then prints `freezing` without a key, so that the
 * test can try again with the new holder.
 */
async function freezeAtNextWrite() {
  const request = {}
  freezeRequest = request

  await setTimeout(ttlMs)
  if (freezeRequest !== request) return
  freezeRequest = undefined
  printEvent({ type: 'freezing' })
}

async function openStore() {
  if (storeUrl.startsWith('postgres')) return postgresStore(new pg.Pool({ connectionString: storeUrl, max: 4 }))
  if (storeUrl.startsWith('http')) return (await import('holdfast/etcd')).etcdStore({ endpoints: [storeUrl] })
  const { Redis } = await import('ioredis')
  return (await import('holdfast/redis')).redisStore(new Redis(storeUrl))
}

const queryAsHolder = (lease, ...statement) =>
  fenced ? fence.transaction(pool, lease.grant, (tx) => tx.query(...statement)) : pool.query(...statement)
const LAST_NUMBER_SQL = 'select coalesce(max(n), 0) as n from writes where name = $1'

async function writeRow(lease, key, n) {
  const row = { key, token: lease.token, n }
  if (freezeRequest !== undefined) {
    // This is the worst moment to freeze: the lease has been checked, and only the fence can still stop the write.
    freezeRequest = undefined
    printEvent({ type: 'freezing', ...row })
    process.kill(process.pid, 'SIGSTOP')
  }

  try {
    await queryAsHolder(lease, 'insert into writes (name, token, process, n) values ($1, $2, $3, $4)', [
      key,
      lease.token,
      process.pid,
      n,
    ])
  } catch (error) {
    if (error.code === 'STALE_TOKEN') printEvent({ type: 'refused', ...row })
    throw error
  }
  printEvent({ type: 'written', ...row })
}

async function writeUntilAborted(lease) {
  const { key, token, signal, scheduledFor } = lease
  printEvent({ type: 'started', key, token, scheduledFor })

  let { n } = (await queryAsHolder(lease, LAST_NUMBER_SQL, [key])).rows[0]
  while (!signal.aborted) {
    await writeRow(lease, key, ++n)
    await setTimeout(everyMs)
  }

  printEvent({ type: 'returned', key, token, reason: signal.reason.reason, held: lease.held })
}

/**
 * Serves the test's requests to read or increase the counter of an id, using the cached value if there is one.
 * `runAsOwner` calls its callback with a lease and a cache, or rejects if this process may not serve the id.
 */
function serveCounters(runAsOwner) {
  process.on('message', ({ id, increase }) => {
    const key = `${name}#${id}`
    runAsOwner(id, async (lease, cache) => {
      let n = cache.get(id) ?? (await pool.query(LAST_NUMBER_SQL, [key])).rows[0].n
      cache.delete(id)
      if (increase) await writeRow(lease, key, ++n)
      cache.set(id, n)
      return n
    }).then(
      (n) => process.send({ n }),
      (error) => process.send({ error: error.code }),
    )
  })
}

const MODES = {
  elect: () => leases.elect(name, writeUntilAborted),
  restart: () => leases.schedule(name, 500, { restartInterrupted: true }, writeUntilAborted),
  schedule: () => leases.schedule(name, everyMs, (run) => writeRow(run, name, run.scheduledFor.getTime() / everyMs)),
  partition: () => leases.partition(name, { count: 64, settleMs: 1_000 }, writeUntilAborted),
  /** Serves only the ids of its own partitions. It fences each partition that it gets, and starts an empty cache. */
  owner() {
    const cacheByPartition = new Map()
    const prepare = ({ grant, partition }) =>
      fence.transaction(pool, grant).then(() => cacheByPartition.set(partition, new Map()))
    const partitions = leases.partition(name, { count: 8, settleMs: 0, prepare })
    serveCounters((id, work) => partitions.run(id, (lease) => work(lease, cacheByPartition.get(lease.partition))))
  },
  /** Takes no lease, and trusts that the caller has routed the id to this process by its hash. */
  hashed() {
    const cache = new Map()
    serveCounters((_, work) => work({ token: 0 }, cache))
  },
}

MODES[mode]()
printEvent({ type: 'ready' })
