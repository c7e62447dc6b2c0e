// Does a lock survive a pause of Redis that is far shorter than its TTL? Frequent renewals with a short timeout help
// some libraries in other tests, and this test shows the price. A library that sends nothing during the pause passes.
//
// 1. The holder acquires the lock with a TTL of 30 s.
// 2. The server is frozen with SIGSTOP for one second.
// 3. The work continues for another second, and then a rival checks whether the key is still locked.
//
// Pass:    the lock seems held, and the rival does not get it.
// Partial: the library reports the lock as lost.
// Fail:    there are two holders.
import type { Fault } from '../fault.js'
import { gradeDuringWork, gradeHeldLock } from '../steps.js'
import { realSleep } from '../watching.js'

const TTL_MS = 30_000
const PAUSE_MS = 1_000

export const shortPause: Fault = {
  name: 'short-pause',
  title: 'Redis pauses for 1 s, with a TTL of 30 s',
  description:
    'Work runs under a lock with a TTL of 30 s. The server is frozen for one second right after the grant, so the pause hits only a library that renews often.',
  expected: 'the lock is kept',
  serverCount: 1,
  async run(library, testbed) {
    const holder = await testbed.connect(library)
    const rival = await testbed.connect(library)

    return gradeDuringWork(holder, TTL_MS, async (status) => {
      const readCommandCount = testbed.startCountingCommands()
      await Promise.all([realSleep(PAUSE_MS), testbed.server.freeze()])
      testbed.server.thaw()
      const commandsText = `commands during the pause: ${readCommandCount()}`

      await realSleep(PAUSE_MS)
      return gradeHeldLock(status, rival, commandsText)
    })
  },
}
