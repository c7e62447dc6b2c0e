// The default store, which keeps a cache in the memory of one process. It follows the same rules as the Redis scripts,
// and contract.ts specifies each method. The protected members let simulations imitate a store that loses data.
import type { Clock, Timer } from '../../core/clock.js'
import { Timeline } from '../../core/timeline.js'
import { type BudgetItem, estimateItemBytes, type MemoryBudget } from '../local/memory-budget.js'
import { CACHE_EPOCH } from '../names.js'
import {
  type CacheBackend,
  type CheckpointMove,
  type ClientConnectionState,
  type FillRequest,
  formatTicket,
  type Invalidation,
  isSameCounter,
  type MessageListener,
  RECENT_TAGS_MAX,
  type Replacement,
  type StorePosition,
  type StoreStatus,
  type StrongWrite,
  type TagVersions,
  type TicketRequest,
  type TicketResponse,
} from './contract.js'
import { type ExpiringText, formatEntry, parseEntry, withOtherShapes } from './entry.js'

interface Marker {
  lock: boolean
  readonly expiry: Timer
}

export class MemoryCacheStore implements CacheBackend {
  readonly kind = 'cache-store'
  readonly link: ClientConnectionState = { breaks: 0, error: undefined }
  /** Identifies the store's data. In Redis a restart or a failover changes it. Here only a simulation changes it. */
  protected history = 'memory'
  /** The value of `history` when the cache's current epoch began. */
  protected historyOfEpoch = this.history
  /** The texts of entries and tags. When memory runs short, only items of this map are evicted. */
  protected readonly texts = new Map<string, ExpiringText & BudgetItem>()
  protected readonly tickets = new Map<string, ExpiringText>()
  /** By entry name, and then by the write's token. */
  protected readonly markers = new Map<string, Map<string, Marker>>()
  protected readonly epochs = new Map<string, string>()
  protected lastEpoch = 0
  protected sequence = 0
  protected tagCounter = 0
  /** A ring buffer of tag invalidations. `number` is the value that each one gave `tagCounter`. */
  readonly #recentTags: { readonly number: number; readonly name: string }[] = []
  readonly #checkpoints = new Map<string, string>()
  readonly #listeners = new Set<MessageListener>()
  readonly #clock: Clock
  readonly #timeline: Timeline
  readonly #budget: MemoryBudget

  constructor(clock: Clock, budget: MemoryBudget) {
    this.#clock = clock
    this.#timeline = new Timeline(clock)
    this.#budget = budget
  }

  async read(names: readonly string[]): Promise<(string | undefined)[]> {
    return names.map((name) => this.#getLiveText(name)?.text ?? this.#checkpoints.get(name))
  }

  async status(epochNames: readonly string[], lastSeen?: StorePosition): Promise<StoreStatus> {
    const { history, sequence } = this
    const hasHistoryChanged = lastSeen !== undefined && lastSeen.history !== history
    const hasSequenceGoneBack =
      lastSeen !== undefined && lastSeen.sequence > sequence && isSameCounter(lastSeen.sequence, sequence)
    if (this.historyOfEpoch !== history || hasHistoryChanged || hasSequenceGoneBack) this.epochs.delete(CACHE_EPOCH)
    this.historyOfEpoch = history

    for (const name of epochNames) if (!this.epochs.has(name)) this.epochs.set(name, `${++this.lastEpoch}.`)
    const epochs = epochNames.map((name) => this.epochs.get(name) as string)
    return { epochs, history, sequence, nowMs: this.#now() }
  }

  async claim(requests: readonly TicketRequest[], token: string, timeoutMs: number): Promise<TicketResponse[]> {
    const atMs = this.#now()
    return requests.map(({ name, unusable: unusablePrefix }) => {
      const text = this.#getLiveText(name)?.text
      const isUsable = text !== undefined && (unusablePrefix === '' || !text.startsWith(unusablePrefix))
      if (isUsable) return { is: 'cached', text }
      if (this.markers.has(name)) return { is: 'writing' }

      const ticket = this.#getLiveTicket(name)
      const isOtherLoadRunning = ticket !== undefined && !ticket.startsWith(`${token} `)
      if (isOtherLoadRunning) return { is: 'loading', ticket }
      this.tickets.set(name, { text: formatTicket(token, atMs), expiresAtMs: atMs + timeoutMs })
      return { is: 'granted', atMs }
    })
  }

  async fill(fills: readonly FillRequest[]): Promise<boolean[]> {
    return fills.map(({ name, ticket, text, expiresAtMs }) => {
      if (this.#getLiveTicket(name) !== ticket) return false
      this.tickets.delete(name)

      const added = { text, expiresAtMs }
      const nowMs = this.#now()
      const isUnexpired = expiresAtMs > nowMs
      const merged = isUnexpired ? withOtherShapes(added, this.#getLiveText(name), nowMs) : added
      this.#setText(name, merged.text, merged.expiresAtMs)
      return isUnexpired
    })
  }

  async abandon(names: readonly string[], token: string): Promise<void> {
    for (const name of names) if (this.#getLiveTicket(name)?.startsWith(`${token} `)) this.tickets.delete(name)
  }

  async tagVersions(
    names: readonly string[],
    keepMs: number,
    counterBeforeLoad = this.tagCounter,
  ): Promise<TagVersions> {
    const invalidatedDuringLoad = this.#tagsInvalidatedAfter(counterBeforeLoad)
    const versions = names.map((name) => {
      const versionIfMissing = invalidatedDuringLoad?.has(name) === false ? counterBeforeLoad : this.tagCounter
      const { text = String(versionIfMissing), expiresAtMs = 0 } = this.#getLiveText(name) ?? {}
      this.#setText(name, text, Math.max(expiresAtMs, this.#now() + keepMs))
      return Number(text)
    })
    return { counter: this.tagCounter, versions }
  }

  async beginWrite({ name, token, timeoutMs, lock }: StrongWrite): Promise<boolean> {
    const markers = this.markers.get(name) ?? new Map<string, Marker>()
    if (lock && [...markers].some(([markerToken, marker]) => marker.lock && markerToken !== token)) return false

    markers.get(token)?.expiry.cancel()
    const expiry = this.#clock.setTimer(timeoutMs, () => this.#endWrite(name, token, false))
    expiry.keepAlive(false)
    this.markers.set(name, markers.set(token, { lock, expiry }))
    this.#deleteTextAndTicket(name)
    return true
  }

  async invalidate(invalidations: readonly Invalidation[]): Promise<void> {
    for (const invalidation of invalidations) {
      if (invalidation.kind === 'epoch') this.epochs.delete(invalidation.name)
      else if (invalidation.kind === 'tag') this.#invalidateTag(invalidation.name)
      else if (invalidation.kind === 'replace') this.#replaceEntry(invalidation)
      else this.#deleteTextAndTicket(invalidation.name)
      if (invalidation.kind === 'end-write')
        this.#endWrite(invalidation.name, invalidation.token, invalidation.keepMarker)
    }

    this.sequence++
    const names = invalidations.map(({ name }) => name)
    for (const listener of this.#listeners) listener(this.sequence, names)
  }

  async advance(invalidations: readonly Invalidation[], { name, from, to }: CheckpointMove): Promise<void> {
    if ((this.#checkpoints.get(name) ?? '') === from) this.#checkpoints.set(name, to)
    if (invalidations.length > 0) await this.invalidate(invalidations)
  }

  async clusterEpoch(): Promise<string> {
    return ''
  }

  subscribe(onMessage: MessageListener): () => void {
    this.#listeners.add(onMessage)
    return () => this.#listeners.delete(onMessage)
  }

  async probe(): Promise<void> {}

  #invalidateTag(name: string): void {
    const number = ++this.tagCounter
    this.#recentTags[number % RECENT_TAGS_MAX] = { number, name }
    // An expiry of 0 leaves a missing tag missing.
    this.#setText(name, String(number), this.#getLiveText(name)?.expiresAtMs ?? 0)
  }

  /** Returns undefined if `#recentTags` does not reach back that far. */
  #tagsInvalidatedAfter(counterValue: number): Set<string> | undefined {
    if (counterValue > this.tagCounter) return undefined

    const names = new Set<string>()
    for (let number = counterValue + 1; number <= this.tagCounter; number++) {
      const recent = this.#recentTags[number % RECENT_TAGS_MAX]
      if (recent?.number !== number) return undefined
      names.add(recent.name)
    }
    return names
  }

  #replaceEntry({ name, shape, version, tags, ttlMs, payload }: Replacement): void {
    const stored = this.#getLiveText(name)
    const storedEntry = parseEntry(stored?.text)
    this.#deleteTextAndTicket(name)

    if (
      stored === undefined ||
      storedEntry?.shape !== shape ||
      storedEntry.version === '' ||
      storedEntry.version === version
    )
      return
    if (BigInt(storedEntry.version) > BigInt(version)) this.#setText(name, stored.text, stored.expiresAtMs)
    else if (storedEntry.tags.join() === tags.join() && storedEntry.freshUntilMs <= this.#now() + ttlMs) {
      this.#setText(name, formatEntry({ ...storedEntry, version, payload }), stored.expiresAtMs)
    }
  }

  #endWrite(name: string, token: string, keepMarker: boolean): void {
    const markers = this.markers.get(name)
    const marker = markers?.get(token)
    if (markers === undefined || marker === undefined) return

    marker.lock = false
    if (keepMarker) return
    marker.expiry.cancel()
    markers.delete(token)
    if (markers.size === 0) this.markers.delete(name)
  }

  #deleteTextAndTicket(name: string): void {
    this.#budget.remove(this.texts.get(name))
    this.tickets.delete(name)
  }

  #getLiveTicket(name: string): string | undefined {
    if ((this.tickets.get(name)?.expiresAtMs ?? 0) <= this.#now()) this.tickets.delete(name)
    return this.tickets.get(name)?.text
  }

  #getLiveText(name: string): ExpiringText | undefined {
    const item = this.texts.get(name)
    if (item === undefined) return undefined

    item.wasRead = true
    if (item.expiresAtMs > this.#now()) return item
    this.#budget.remove(item)
    return undefined
  }

  #setText(name: string, text: string, expiresAtMs: number): void {
    this.#budget.remove(this.texts.get(name))
    const onRemoved = () => this.texts.delete(name)
    const item = { text, expiresAtMs, bytes: estimateItemBytes(name, text), wasRead: false, onRemoved }
    if (expiresAtMs > this.#now() && this.#budget.add(item)) this.texts.set(name, item)
  }

  #now(): number {
    return Math.floor(this.#timeline.now())
  }
}
