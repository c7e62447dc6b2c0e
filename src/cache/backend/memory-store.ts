// The store of a cache that lives in one process. It follows the same rules as the Redis scripts.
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
  protected historyOfEpoch = this.history
  /** The texts of entries and tags. When memory runs short, only items of this map are evicted. */
  protected readonly texts = new Map<string, ExpiringText & BudgetItem>()
  protected readonly tickets = new Map<string, ExpiringText>()
  /** The markers of running writes with the consistency 'strong', by entry name and then by the write's token. */
  protected readonly markers = new Map<string, Map<string, Marker>>()
  protected readonly epochs = new Map<string, string>()
  protected lastEpoch = 0
  protected sequence = 0
  protected tagCounter = 0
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
    return names.map((name) => this.#get(name)?.text ?? this.#checkpoints.get(name))
  }

  async status(epochNames: readonly string[], seen?: StorePosition): Promise<StoreStatus> {
    const { history, sequence } = this
    const hasMoved = seen !== undefined && seen.history !== history
    const hasGoneBack = seen !== undefined && seen.sequence > sequence && isSameCounter(seen.sequence, sequence)
    if (this.historyOfEpoch !== history || hasMoved || hasGoneBack) this.epochs.delete(CACHE_EPOCH)
    this.historyOfEpoch = history
    for (const name of epochNames) if (!this.epochs.has(name)) this.epochs.set(name, `${++this.lastEpoch}.`)
    const epochs = epochNames.map((name) => this.epochs.get(name) as string)
    return { epochs, history, sequence, nowMs: this.#now() }
  }

  async claim(claims: readonly TicketRequest[], token: string, timeoutMs: number): Promise<TicketResponse[]> {
    const atMs = this.#now()
    return claims.map(({ name, unusable }) => {
      const text = this.#get(name)?.text
      if (text !== undefined && (unusable === '' || !text.startsWith(unusable))) return { is: 'cached', text }
      if (this.markers.has(name)) return { is: 'writing' }
      const ticket = this.#ticket(name)
      if (ticket !== undefined && !ticket.startsWith(`${token} `)) return { is: 'loading', ticket }
      this.tickets.set(name, { text: formatTicket(token, atMs), expiresAtMs: atMs + timeoutMs })
      return { is: 'granted', atMs }
    })
  }

  async fill(fills: readonly FillRequest[]): Promise<boolean[]> {
    return fills.map(({ name, ticket, text, expiresAtMs }) => {
      if (this.#ticket(name) !== ticket) return false
      this.tickets.delete(name)
      const [added, nowMs] = [{ text, expiresAtMs }, this.#now()]
      const all = expiresAtMs > nowMs ? withOtherShapes(added, this.#get(name), nowMs) : added
      this.#set(name, all.text, all.expiresAtMs)
      return expiresAtMs > nowMs
    })
  }

  async abandon(names: readonly string[], token: string): Promise<void> {
    for (const name of names) if (this.#ticket(name)?.startsWith(`${token} `)) this.tickets.delete(name)
  }

  async tagVersions(names: readonly string[], keepMs: number, since = this.tagCounter): Promise<TagVersions> {
    const later = this.#tagsInvalidatedAfter(since)
    const versions = names.map((name) => {
      const first = later?.has(name) === false ? since : this.tagCounter
      const { text = String(first), expiresAtMs = 0 } = this.#get(name) ?? {}
      this.#set(name, text, Math.max(expiresAtMs, this.#now() + keepMs))
      return Number(text)
    })
    return { counter: this.tagCounter, versions }
  }

  async beginWrite({ name, token, timeoutMs, lock }: StrongWrite): Promise<boolean> {
    const markers = this.markers.get(name) ?? new Map<string, Marker>()
    if (lock && [...markers].some(([other, marker]) => marker.lock && other !== token)) return false
    markers.get(token)?.expiry.cancel()
    const expiry = this.#clock.setTimer(timeoutMs, () => this.#endWrite(name, token, false))
    expiry.keepAlive(false)
    this.markers.set(name, markers.set(token, { lock, expiry }))
    this.#drop(name)
    return true
  }

  async invalidate(invalidations: readonly Invalidation[]): Promise<void> {
    for (const one of invalidations) {
      if (one.kind === 'epoch') this.epochs.delete(one.name)
      else if (one.kind === 'tag') this.#invalidateTag(one.name)
      else if (one.kind === 'replace') this.#replace(one)
      else this.#drop(one.name)
      if (one.kind === 'end-write') this.#endWrite(one.name, one.token, one.keepMarker)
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
    this.#set(name, String(number), this.#get(name)?.expiresAtMs ?? 0)
  }

  /**
   * Returns the tags that were invalidated after the tag counter had the value `since`. Returns undefined if
   * `#recentTags` does not reach back that far.
   */
  #tagsInvalidatedAfter(since: number): Set<string> | undefined {
    if (since > this.tagCounter) return undefined
    const names = new Set<string>()
    for (let number = since + 1; number <= this.tagCounter; number++) {
      const recent = this.#recentTags[number % RECENT_TAGS_MAX]
      if (recent?.number !== number) return undefined
      names.add(recent.name)
    }
    return names
  }

  /** Keeps a newer entry, overwrites an older one with the same tags, and otherwise leaves a miss. */
  #replace({ name, shape, version, tags, ttlMs, payload }: Replacement): void {
    const stored = this.#get(name)
    const old = parseEntry(stored?.text)
    this.#drop(name)
    if (stored === undefined || old?.shape !== shape || old.version === '' || old.version === version) return
    if (BigInt(old.version) > BigInt(version)) this.#set(name, stored.text, stored.expiresAtMs)
    else if (old.tags.join() === tags.join() && old.freshUntilMs <= this.#now() + ttlMs) {
      this.#set(name, formatEntry({ ...old, version, payload }), stored.expiresAtMs)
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

  #drop(name: string): void {
    this.#budget.remove(this.texts.get(name))
    this.tickets.delete(name)
  }

  #ticket(name: string): string | undefined {
    if ((this.tickets.get(name)?.expiresAtMs ?? 0) <= this.#now()) this.tickets.delete(name)
    return this.tickets.get(name)?.text
  }

  #get(name: string): ExpiringText | undefined {
    const item = this.texts.get(name)
    if (item === undefined) return undefined
    item.wasRead = true
    if (item.expiresAtMs > this.#now()) return item
    this.#budget.remove(item)
    return undefined
  }

  #set(name: string, text: string, expiresAtMs: number): void {
    this.#budget.remove(this.texts.get(name))
    const onRemoved = () => this.texts.delete(name)
    const item = { text, expiresAtMs, bytes: estimateItemBytes(name, text), wasRead: false, onRemoved }
    if (expiresAtMs > this.#now() && this.#budget.add(item)) this.texts.set(name, item)
  }

  #now(): number {
    return Math.floor(this.#timeline.now())
  }
}
