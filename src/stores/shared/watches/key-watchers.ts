// The open watches of a store. A wake-up addresses either all waiters of a key or one claim (the id of a waiter's
// request), so the watchers are indexed by both.
import { SetMap } from '../set-map.js'
import { Watcher } from './watcher.js'

export class KeyWatcher extends Watcher {
  readonly key: string

  constructor(key: string, claim: string, signal: AbortSignal, onEnd: () => void) {
    super(claim, signal, onEnd)
    this.key = key
  }
}

export class KeyWatchers {
  readonly all = new Set<KeyWatcher>()
  readonly #byKey = new SetMap<KeyWatcher>()
  readonly #byClaim = new SetMap<KeyWatcher>()
  readonly #onEnd: (watcher: KeyWatcher) => void
  #isClosed = false

  constructor(onEnd: (watcher: KeyWatcher) => void = () => {}) {
    this.#onEnd = onEnd
  }

  /** Opens a watch. After `close`, or with an aborted signal, the watch has ended already and is not in `all`. */
  add(key: string, claim: string, signal: AbortSignal): KeyWatcher {
    const watcher: KeyWatcher = new KeyWatcher(key, claim, signal, () => {
      this.all.delete(watcher)
      this.#byKey.remove(key, watcher)
      this.#byClaim.remove(claim, watcher)
      this.#onEnd(watcher)
    })

    if (this.#isClosed) watcher.end()
    else if (!signal.aborted) {
      this.all.add(watcher)
      this.#byKey.add(key, watcher)
      this.#byClaim.add(claim, watcher)
    }
    return watcher
  }

  findByKey(key: string): KeyWatcher[] {
    return [...(this.#byKey.get(key) ?? [])]
  }

  findByClaim(claim: string): KeyWatcher[] {
    return [...(this.#byClaim.get(claim) ?? [])]
  }

  /** An empty claim stands for all watchers of the key. */
  wake(key: string, claim: string): void {
    for (const watcher of claim === '' ? this.findByKey(key) : this.findByClaim(claim))
      if (watcher.key === key) watcher.wake()
  }

  close(): void {
    this.#isClosed = true
    for (const watcher of this.all) watcher.end()
  }
}
