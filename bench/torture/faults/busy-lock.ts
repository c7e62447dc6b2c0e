// Does a caller wait for a lock that is busy for a moment? The server and the network stay healthy. Turning off the
// retries helps some libraries in other tests, and this test shows the price.
//
// 1. The holder acquires the lock.
// 2. A second caller requests it, with the library's own limit on retries.
// 3. The holder releases the lock 600 ms later.
//
// Pass:    the second caller gets the lock after the release.
// Partial: its call rejects.
// Fail:    it gets the lock before the release, or its call is still pending at the timeout.
import { type Fault, fail, partial, pass, TIMEOUT_MS } from '../fault.js'
import { errorName, formatMs, observe } from '../watching.js'
import { KEY } from '../world.js'

const TTL_MS = 30_000
const BUSY_MS = 600

export const busyLock: Fault = {
  name: 'busy-lock',
  title: `A busy lock is free ${BUSY_MS} ms later`,
  description: `A caller requests a busy lock with a TTL of 30 s, and keeps the library's limit on retries. The lock is released ${BUSY_MS} ms later.`,
  expected: 'the caller gets the lock',
  serverCount: 1,
  async run(library, testbed) {
    const holder = await testbed.connect(library)
    const caller = await testbed.connect(library, { ttlMs: TTL_MS })
    const lock = await holder.acquire(KEY, TTL_MS)

    const acquiring = caller.acquire(KEY, TTL_MS)
    const observing = observe(acquiring, TIMEOUT_MS)
    if ((await observe(acquiring, BUSY_MS)).kind === 'value') return fail('there were two holders')
    await lock.release()

    const outcome = await observing
    const timeText = formatMs(outcome.tookMs)
    if (outcome.kind === 'open') return fail(`still waiting after ${timeText}`)
    if (outcome.kind === 'error') return partial(`${errorName(outcome.error)} after ${timeText}`)
    return pass(`granted after ${timeText}`)
  },
}
