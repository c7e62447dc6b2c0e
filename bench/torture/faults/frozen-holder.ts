// Does a holder that was frozen past its TTL see that the lock is gone? A long garbage collection or a suspended VM
// stops the renewals together with the work. The work resumes before any timer has run, so only the clock can tell it.
//
// 1. The holder acquires the lock with a TTL of 2 s.
// 2. Its process freezes for 1.2 TTLs.
// 3. The work at once looks at the library's signal, and at its flag or expiry time.
//
// Pass: one of them shows the loss.
// Fail: the lock still seems held.
import { type Fault, fail, pass } from '../fault.js'
import { freezeProcess, gradeDuringWork } from '../steps.js'
import { formatMs, nowMs, pollWhileHeld, seemsHeld } from '../watching.js'

const TTL_MS = 2_000
const FROZEN_TTLS = 1.2
/** How long the test keeps watching a library that has failed, to report how late it is. */
const WATCH_MS = 1_000

export const frozenHolder: Fault = {
  name: 'frozen-holder',
  title: 'The holder freezes past its TTL, then checks',
  description: `Work runs under a lock with a TTL of 2 s. Its process freezes for ${FROZEN_TTLS} TTLs, and the work then checks the lock before any timer has run.`,
  expected: 'the check shows the loss',
  serverCount: 1,
  freezesProcess: true,
  async run(library, testbed) {
    const holder = await testbed.connect(library)

    return gradeDuringWork(holder, TTL_MS, async (status) => {
      freezeProcess(FROZEN_TTLS * TTL_MS)
      if (!seemsHeld(status)) return pass('the check showed the loss')

      const checkedAtMs = nowMs()
      await pollWhileHeld(status, checkedAtMs + WATCH_MS)
      const reportText = seemsHeld(status) ? 'still did' : 'was reported as lost'
      return fail(`the expired lock seemed held, and ${reportText} ${formatMs(nowMs() - checkedAtMs)} later`)
    })
  },
}
