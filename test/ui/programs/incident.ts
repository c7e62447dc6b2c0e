// A process with one of the `FAULTS`. Its first argument selects the fault, and is also its holder name. It logs to
// standard error.
import { once } from 'node:events'
import { createLeases, type Lease } from 'holdfast'
import { redisStore } from 'holdfast/redis'
import { Redis } from 'ioredis'
import { realSleep } from '../../servers/waiting.js'

const [holder = '', port] = process.argv.slice(2)
const leases = createLeases({ store: redisStore(new Redis(Number(port), '127.0.0.1')), holder, renewEveryMs: 300 })

/** Returns work that runs until its lease is revoked or lost. */
const logAndHang = (message: string) => (lease: Lease) => {
  console.error(message)
  return once(lease.signal, 'abort')
}

const FAULTS: Record<string, () => unknown> = {
  hung: () => leases.hold('invoice:42', logAndHang('waiting for the bank')).catch(() => {}),
  broken: () => leases.elect('mailer', () => Promise.reject(new Error('the mail server refuses the login'))),
  returning: () => leases.elect('relay', () => realSleep(1_050)),
  failing: () => leases.schedule('report', 1_000, () => Promise.reject(new Error('<b>the disk</b> is full'))),
  frozen: () => leases.elect('import', { ttlMs: 20_000 }, logAndHang('importing')),
}
await FAULTS[holder]?.()
