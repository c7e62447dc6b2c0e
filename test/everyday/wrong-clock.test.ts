// @module-tag soak/everyday
// Three machines take over the work in turn. Their clocks are 2 hours ahead, 30 minutes behind and 100 ms ahead.
import { defineEventTests } from './deployment.js'
import { USUAL_STORES } from './stores.js'

defineEventTests(
  'wrong-clock',
  'work continues as processes with wrong clocks take over from each other',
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
