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
await pause(3 * TTL_MS)
store.heal()
// With frequent renewals, this lease survives a stall of two seconds.
const again = await leases.acquire('k', { ttlMs: 3_000, renewEveryMs: 200 })
await pause(3_500)
say(`again ${again.held}`)
await again.release()
await leases.close()
say('end')
