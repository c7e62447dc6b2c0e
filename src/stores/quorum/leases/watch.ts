// Merges the wake-ups of all nodes. A release reaches the nodes one after the other, and a failed acquire that gives up
// its votes frees only a minority. So one wake-up does not show that the key is free. The waiter is woken only when a
// majority of the nodes has sent a wake-up.
import type { WatchOptions } from '../../../protocol/contract.js'
import type { Quorum } from './quorum.js'

export async function* watchForWakeUps(
  quorum: Quorum,
  key: string,
  { claim, signal }: WatchOptions,
): AsyncGenerator<void> {
  const { nodes, majority } = quorum
  const ending = new AbortController()
  const end = () => ending.abort()
  const woken = new Set<number>()
  let pending = false
  let running = 0
  let failed = 0
  let cause: unknown
  let wake: (() => void) | undefined

  const onWakeUp = (index: number) => {
    woken.add(index)
    if (woken.size < Math.min(majority, running)) return
    woken.clear()
    pending = true
    wake?.()
  }
  const listen = async (index: number) => {
    const wakeUps = nodes[index]?.store.watch?.(key, { claim, signal: ending.signal })
    if (wakeUps === undefined) return
    try {
      for await (const _ of wakeUps) onWakeUp(index)
    } catch (error) {
      failed++
      cause = error
    }
    running--
    wake?.()
  }

  signal.addEventListener('abort', end)
  try {
    const watched = nodes.filter(({ store }) => store.watch !== undefined)
    running = watched.length
    for (const { index } of watched) void listen(index)
    while (!signal.aborted) {
      if (pending) {
        pending = false
        yield
        continue
      }
      // If errors have left too few watches, throw, so that the caller starts a new watch. If all watches have ended
      // without an error, their stores were closed.
      if (failed > 0 && running < Math.min(majority, watched.length)) throw cause
      if (running === 0) return
      await new Promise<void>((resolve) => {
        wake = resolve
      })
    }
  } finally {
    signal.removeEventListener('abort', end)
    end()
  }
}
