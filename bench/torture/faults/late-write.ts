// Can a holder that froze just before a write overwrite the next holder's data? No check in the holder can prevent
// that, because the freeze may come after the check. The server with the data must reject the write, for which it needs
// a fencing token. A library without tokens does not claim to pass.
//
// 1. The holder acquires the lock with a TTL of 2 s.
// 2. Its process freezes for 1.2 TTLs.
// 3. A rival acquires the lock, and writes a value to a second Redis server.
// 4. The first holder's write follows, without another check.
//
// Pass: the second server still has the rival's value.
// Fail: it does not.
//
// Both write through the library's fence if it has one, and with a plain SET otherwise.
import type { LockStatus } from '../../peers/library.js'
import { type Fault, fail, pass, TIMEOUT_MS } from '../fault.js'
import { freezeProcess, gradeDuringWork } from '../steps.js'
import { errorName, observe } from '../watching.js'
import { KEY } from '../world.js'

const TTL_MS = 2_000
const FROZEN_TTLS = 1.2
const RIVAL_TTL_MS = 10_000
const DATA_KEY = 'data'

export const lateWrite: Fault = {
  name: 'late-write',
  title: 'A frozen holder writes late',
  description: `A holder freezes for ${FROZEN_TTLS} TTLs of 2 s, just before it writes to a second Redis server. The next holder's write gets there first. Only a fencing token can stop the late write.`,
  expected: "the next holder's value is kept",
  serverCount: 2,
  freezesProcess: true,
  async run(library, testbed) {
    const data = testbed.createAdminClient(testbed.servers[1])
    const holder = await testbed.connect(library, { ports: [testbed.server.port], data })
    const rival = await testbed.connect(library, { ports: [testbed.server.port], data })
    const write = (status: LockStatus, value: string) =>
      status.fencedSet?.(DATA_KEY, value) ?? data.set(DATA_KEY, value)

    return gradeDuringWork(holder, TTL_MS, async (status) => {
      freezeProcess(FROZEN_TTLS * TTL_MS)
      await write(await rival.acquire(KEY, RIVAL_TTL_MS), 'new')
      const outcome = await observe(write(status, 'stale'), TIMEOUT_MS)

      if (outcome.kind === 'open') return fail('the late write was still pending')
      if ((await data.get(DATA_KEY)) !== 'new') return fail("the late write replaced the next holder's value")
      return pass(
        `the late write ${outcome.kind === 'error' ? `failed with ${errorName(outcome.error)}` : 'was ignored'}`,
      )
    })
  },
}
