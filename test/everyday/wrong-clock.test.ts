// Machines whose clocks are 100 ms, 30 minutes and 2 hours off take the work over, one after the other.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'wrong-clock',
  'processes with wrong clocks work beside each other',
  USUAL_STORES,
  async (deployment) => {
    let previous = await deployment.start()
    for (const clockOffsetMs of [7_200_000, -1_800_000, 100]) {
      const next = await deployment.start({ clockOffsetMs })
      await deployment.expectProgressIn(next)
      await previous.stop()
      await deployment.expectProgress()
      previous = next
    }
  },
)
