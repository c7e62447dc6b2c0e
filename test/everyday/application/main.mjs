// The application that the everyday tests run. It runs the named features, and logs each thing that it does as a line
// of JSON. It sets no logger, so its stderr shows the warnings that a user would see.
import { setMaxListeners } from 'node:events'
import { shutdownOnSignals } from 'holdfast'
import { redisConnection } from 'holdfast/redis'
import { Redis } from 'ioredis'
import { watchStalls } from './stalls.mjs'
import { openWithConstructors, openWithSetupCall } from './store.mjs'

const settings = JSON.parse(process.argv[2])
const { name, tenant, ttlMs, clockOffsetMs, isShortLived } = settings

// Loads all features first. Loading is slow on a busy machine, and would delay the calls of running features.
const modules = await Promise.all(settings.features.map((feature) => import(`./features/${feature}.mjs`)))

const realNow = Date.now
Date.now = () => realNow() + clockOffsetMs

/** In ms, on a clock that all processes of the machine share. */
const nowMs = () => Number(process.hrtime.bigint()) / 1e6
watchStalls(nowMs, (ms) => console.log(JSON.stringify({ type: 'stalled', atMs: nowMs(), ms })))

const stopping = new AbortController()
setMaxListeners(0, stopping.signal)

/** The connection that Holdfast's stores, idempotency records and caches use. */
const storeRedis = redisConnection(() => new Redis(settings.redisUrl, { lazyConnect: true }))
/** The application's own client, which its fence uses. It may reconnect, because its writes are idempotent. */
const redis = new Redis(settings.redisUrl, {
  lazyConnect: true,
  socketTimeout: 5_000,
  reconnectOnError: (error) => /\b(READONLY|MOVED)\b/.test(error.message),
}).on('error', () => {})
const open = settings.usesSetupCall ? openWithSetupCall : openWithConstructors
const { closeClients, ...parts } = await open(settings, { holder: name, prefix: `${tenant}/`, ttlMs }, storeRedis)
const { leases, pool } = parts

/** Each feature exports `run`, which works until `stopping` aborts, and `runOnce` for a short-lived process. */
async function runFeature(feature, index) {
  const { run, runOnce } = modules[index]
  const log = (type, fields) => console.log(JSON.stringify({ feature, type, atMs: nowMs(), ...fields }))
  await (isShortLived ? runOnce : run)({
    settings,
    ...parts,
    storeRedis,
    redis,
    log,
    nowMs,
    stopping: stopping.signal,
  })
}

let closed
const close = () => {
  stopping.abort()
  closed ??= leases.close()
  return closed
}
if (settings.usesShutdownOnSignals) {
  const flushLines = () => new Promise((resolve) => process.stdout.write('', resolve))
  const workers = [{ close: () => stopping.abort() }]
  shutdownOnSignals({ leases, workers, close: () => finished.then(flushLines), timeoutMs: 120_000 })
} else {
  process.once('SIGTERM', close)
}

// Exits if the test's process has died.
process.once('disconnect', () => process.exit(1))
// Serves `AppProcess.exhaustPool`. The next message releases the connections.
process.on('message', async (message) => {
  if (message !== 'use up the pool') return
  const heldConnections = await Promise.all(Array.from({ length: pool.options.max }, () => pool.connect()))
  process.once('message', () => heldConnections.map((connection) => connection.release()))
  process.send('used up')
})
process.channel.unref()
process.send('started')

const finished = Promise.all(settings.features.map(runFeature))
  .then(close)
  .then(() => Promise.all([closeClients(), storeRedis.close(), redis.disconnect()]))
await finished
