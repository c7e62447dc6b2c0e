// Deletes the rows of unused keys in the background, page by page in the order of the keys, while the store is being
// used. In Postgres a page costs the server about as much as a hundred acquires. If the application uses the same keys
// again and again, there is nothing to delete, and pages become rare.

/** The longest interval, in multiples of the shortest. */
const INTERVAL_FACTOR_MAX = 16
/** If a page had fewer unused keys than this share, the interval is doubled. */
const WORTHWHILE_SHARE = 0.05

/** `forgotten`: how many keys were deleted. `last`: the last key of the page; undefined at the end of all keys. */
export interface Pass<Place> {
  readonly forgotten: number
  readonly last: Place | undefined
}

export interface PruningOptions<Place> {
  /** A position before the first key. */
  readonly start: Place
  /**
   * The size of a page, and the shortest interval between two, in operations: enough even if each operation creates a
   * key.
   */
  readonly keysPerPass: number
  /** Prunes the page after `after`. */
  pass(after: Place): Promise<Pass<Place>>
}

export class Pruning<Place> {
  readonly #options: PruningOptions<Place>
  #after: Place
  #operations = 0
  #interval: number

  constructor(options: PruningOptions<Place>) {
    this.#options = options
    this.#after = options.start
    this.#interval = options.keysPerPass
  }

  /** To be called after each operation that may have created a key. */
  wrote(): void {
    if (++this.#operations < this.#interval) return
    this.#operations = 0
    const { keysPerPass, start, pass } = this.#options
    pass(this.#after).then(
      ({ forgotten, last }) => {
        this.#after = last ?? start
        const wasWorthwhile = forgotten >= WORTHWHILE_SHARE * keysPerPass
        this.#interval = wasWorthwhile ? keysPerPass : Math.min(2 * this.#interval, INTERVAL_FACTOR_MAX * keysPerPass)
      },
      () => {}, // the next page tries again
    )
  }
}

/** Prunes all pages. Returns the number of deleted keys. */
export async function pruneAll<Place>({ start, pass }: Pick<PruningOptions<Place>, 'start' | 'pass'>): Promise<number> {
  let count = 0
  for (let after: Place | undefined = start; after !== undefined; ) {
    const { forgotten, last }: Pass<Place> = await pass(after)
    count += forgotten
    after = last
  }
  return count
}
