// The open watches of a store, by key and by claim.
import { Watcher } from './watcher.js'

export class KeyWatcher extends Watcher {
  readonly key: string

  constructor(key: string, claim: string, signal: AbortSignal, onEnd: () => void) {
    super(claim, signal, onEnd)
    this.key = key
  }
}

type Index = Map<string, Set<KeyWatcher>>

export class KeyWatchers {
  readonly all = new Set<KeyWatcher>()
  readonly #byKey: Index = new Map()
  readonly #byClaim: Index = new Map()
  readonly #onEnd: (watcher: KeyWatcher) => void
  #isClosed = false

  constructor(onEnd: (watcher: KeyWatcher) => void = () => {}) {
    this.#onEnd = onEnd
  }

  /** Opens a watch. After `close`, or with an aborted signal, the watch has ended already and is not in `all`. */
  add(key: string, claim: string, signal: AbortSignal): KeyWatcher {
    const watcher: KeyWatcher = new KeyWatcher(key, claim, signal, () => {
      this.all.delete(watcher)
      removeFrom(this.#byKey, key, watcher)
      removeFrom(this.#byClaim, claim, watcher)
      this.#onEnd(watcher)
    })
    if (this.#isClosed) watcher.end()
    else if (!signal.aborted) {
      this.all.add(watcher)
      this.#byKey.set(key, (this.#byKey.get(key) ?? new Set()).add(watcher))
      this.#byClaim.set(claim, (this.#byClaim.get(claim) ?? new Set()).add(watcher))
    }
    return watcher
  }

  ofKey(key: string): KeyWatcher[] {
    return [...(this.#byKey.get(key) ?? [])]
  }

  ofClaim(claim: string): KeyWatcher[] {
    return [...(this.#byClaim.get(claim) ?? [])]
  }

  /** Wakes the watchers of `claim` on this key. An empty claim stands for all watchers of the key. */
  wake(key: string, claim: string): void {
    for (const watcher of claim === '' ? this.ofKey(key) : this.ofClaim(claim)) if (watcher.key === key) watcher.wake()
  }

  close(): void {
    this.#isClosed = true
    for (const watcher of this.all) watcher.end()
  }
}

function removeFrom(index: Index, name: string, watcher: KeyWatcher): void {
  const watchers = index.get(name)
  watchers?.delete(watcher)
  if (watchers?.size === 0) index.delete(name)
}
