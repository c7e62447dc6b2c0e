// A client that waits for a key watches every node of the quorum, and each node sends a wake-up when the key may be
// free there. One wake-up proves little: a release reaches the nodes one after the other, and a failed acquire frees
// only the minority that had granted it. So the waiter is woken only when a majority has sent a wake-up, or all
// remaining nodes if fewer are still being watched.
import type { WatchOptions } from '../../../protocol/contract.js'
import type { Quorum } from './quorum.js'

export async function* watchForWakeUps(
  quorum: Quorum,
  key: string,
  { claim, signal }: WatchOptions,
): AsyncGenerator<void> {
  const { nodes, majority } = quorum
  const controller = new AbortController()
  const stopWatches = () => controller.abort()
  const signalledNodes = new Set<number>()
  let isWakeUpDue = false
  let activeWatchCount = 0
  let failedWatchCount = 0
  let lastError: unknown
  let resumeLoop: (() => void) | undefined

  const onNodeWakeUp = (index: number) => {
    signalledNodes.add(index)
    if (signalledNodes.size < Math.min(majority, activeWatchCount)) return
    signalledNodes.clear()
    isWakeUpDue = true
    resumeLoop?.()
  }

  const watchNode = async (index: number) => {
    const wakeUps = nodes[index]?.store.watch?.(key, { claim, signal: controller.signal })
    if (wakeUps === undefined) return
    try {
      for await (const _ of wakeUps) onNodeWakeUp(index)
    } catch (error) {
      failedWatchCount++
      lastError = error
    }
    activeWatchCount--
    resumeLoop?.()
  }

  signal.addEventListener('abort', stopWatches)
  try {
    const watchableNodes = nodes.filter(({ store }) => store.watch !== undefined)
    activeWatchCount = watchableNodes.length
    for (const { index } of watchableNodes) void watchNode(index)

    while (!signal.aborted) {
      if (isWakeUpDue) {
        isWakeUpDue = false
        yield
        continue
      }

      // If errors have left too few watches, throw, so that the caller starts a new watch. If all watches have ended
      // without an error, their stores were closed.
      if (failedWatchCount > 0 && activeWatchCount < Math.min(majority, watchableNodes.length)) throw lastError
      if (activeWatchCount === 0) return
      await new Promise<void>((resolve) => {
        resumeLoop = resolve
      })
    }
  } finally {
    signal.removeEventListener('abort', stopWatches)
    stopWatches()
  }
}
