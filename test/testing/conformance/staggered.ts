// Starts conformance cases one after the other, and lets them wait concurrently. If dozens start in the same instant,
// each request queues behind those of all other cases. On a busy machine, a call then times out or a lease expires.
import type { ConformanceFactory } from '../../../src/testing/index.js'

/** A case starts when the previous one has begun its first wait, or has ended. So a slow machine starts them slowly. */
export function withStaggeredStarts(create: ConformanceFactory): ConformanceFactory {
  let nextMayStart: Promise<void> = Promise.resolve()
  return async () => {
    const target = await create()

    const mayStart = nextMayStart
    let startNext = (): void => {}
    nextMayStart = new Promise((resolve) => {
      startNext = resolve
    })

    await mayStart
    return {
      ...target,
      passMs(ms) {
        startNext()
        return target.passMs(ms)
      },
      close() {
        startNext()
        return target.close?.()
      },
    }
  }
}
