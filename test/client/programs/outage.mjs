// Holds a lease while the store fails, with Node's defaults and without any error listener.
import { memoryStore } from 'holdfast/memory'
import { faultyStore } from 'holdfast/testing'
import { args, kind, open, pause, say } from './client.mjs'

const TTL_MS = 2_000
const [fault] = args
const memory = memoryStore()
const store = faultyStore(memory)
const fail = () => {
  throw new Error('the listener failed')
}
const reject = async () => fail()
const listener = { 'listener throws': fail, 'listener rejects': reject }[fault]
const leases = await open({ store, ...(kind === 'naive' ? { onLost: listener } : { onEvent: listener }) })
const lease = await leases.acquire('k', { ttlMs: TTL_MS })
lease.signal.addEventListener('abort', () => say('lost'))
if (fault === 'store down') store.always('any', { fail: new Error('down') })
if (fault === 'replies lost') store.always('renew', { dropAfter: 'error' })
if (fault === 'key deleted' || listener !== undefined) await memory.revoke('k', { force: true })
while (!lease.signal.aborted) await pause(50)
// Failures of the requests that are still running must not end the process either.
await pause(TTL_MS)
store.heal()
const again = await leases.acquire('k', { ttlMs: 600_000, renewEveryMs: 200, waitMs: 30_000 })
const renewals = store.callsOf('renew').length
while (store.callsOf('renew').length < renewals + 3) await pause(50)
say(`again ${again.held}`)
await again.release()
await leases.close()
say('end')
