// Follows the change log of a database. The log position is kept in the cache's store, and is updated atomically with
// the invalidations. If the store is restored from a backup, the position goes back too, and the lost invalidations are
// repeated. The process that last wrote the position keeps reading. If the position stalls, the other processes start
// to read, and the first to move it takes over. Two concurrent readers only repeat work, so no lock is needed.

import { chunks } from '../../core/lists.js'
import { BATCH_MAX } from '../backend/connection.js'
import type { Context } from '../context.js'
import { Loop } from '../loop.js'
import type { Change } from '../write/invalidator.js'
import { CLEAR_ALL, type Handlers } from './handlers.js'
import type { ChangeLog } from './types.js'

const POLL_MS = 200
const RETRY_MS = 1_000
const TAKEOVER_MS = 2_000
const MAINTAIN_MS = 30_000
/** One Cluster node can lose invalidations while another keeps the position. A failover replays this much log. */
const REPLAY_MS = 60_000

/** Stored as these fields and a write counter, separated by spaces. */
interface Checkpoint {
  readonly position: string
  /** The id of the follower that reads the log. Empty after that follower has closed. */
  readonly reader: string
  readonly ageMs: number
  readonly clusterEpoch: string
}

export class LogFollower {
  readonly #context: Context
  readonly #log: ChangeLog
  readonly #handlers: Handlers
  readonly #name: string
  readonly #id: string
  readonly #loop: Loop
  /** The stored checkpoint, as this process last read or wrote it. */
  #text = ''
  #unchangedSinceMs: number
  #maintainAtMs: number
  #writes = 0

  constructor(context: Context, log: ChangeLog, handlers: Handlers, name: string) {
    this.#context = context
    this.#log = log
    this.#handlers = handlers
    this.#name = name
    this.#id = context.random.claim()
    this.#unchangedSinceMs = context.time.now()
    this.#maintainAtMs = context.time.now() + MAINTAIN_MS
    this.#loop = new Loop(context.time, () =>
      this.#step().catch((cause) => {
        context.events.emit({ type: 'follow-failed', cause })
        if (context.connection.failure === undefined) this.#maintainAtMs = 0
        return RETRY_MS
      }),
    )
  }

  get lagMs(): number {
    return this.#checkpoint.ageMs + this.#context.time.now() - this.#unchangedSinceMs
  }

  start(): Promise<void> {
    return this.#loop.start()
  }

  async close(): Promise<void> {
    await this.#loop.stop()
    if (this.#checkpoint.reader === this.#id) await this.#write([], { ...this.#checkpoint, reader: '' }).catch(() => {})
  }

  get #checkpoint(): Checkpoint {
    const [position = '', reader = '', ageMs, clusterEpoch = ''] = this.#text.split(' ')
    return { position, reader, ageMs: Number(ageMs) || 0, clusterEpoch }
  }

  async #step(): Promise<number> {
    const { connection, events, invalidator, time } = this.#context
    const hadCheckpoint = this.#text !== ''
    this.#remember((await connection.read([this.#name])).get(this.#name) ?? '')
    const { position, reader } = this.#checkpoint
    if (reader !== '' && reader !== this.#id && time.now() - this.#unchangedSinceMs < TAKEOVER_MS) return POLL_MS
    if (time.now() >= this.#maintainAtMs) {
      this.#maintainAtMs = time.now() + MAINTAIN_MS
      await this.#log.maintain().catch((cause) => events.emit({ type: 'follow-failed', cause }))
    }

    const clusterEpoch = await connection.call((store) => store.clusterEpoch())
    const batch = position === '' ? undefined : await this.#log.read(position)
    const own = { reader: this.#id, ageMs: batch?.ageMs ?? 0, clusterEpoch }
    if (batch === undefined) {
      await this.#write([CLEAR_ALL], { position: await this.#log.end(), ...own })
      const cause = new Error(`the follower's position is missing from the ${position === '' ? 'store' : 'change log'}`)
      if (hadCheckpoint || position !== '') events.emit({ type: 'changes-lost', cause })
      return POLL_MS
    }
    if (clusterEpoch !== this.#checkpoint.clusterEpoch) {
      await this.#write([], { position: await this.#log.rewind(position, REPLAY_MS), ...own })
      return 0
    }

    const changes = await this.#handlers.invalidationsFor(() => batch.changes)
    const parts = chunks(changes, BATCH_MAX)
    const last = parts.pop() ?? []
    // Each part changes the checkpoint's text. If the store loses a part, the final compare-and-set therefore fails.
    for (const part of parts) await this.#write(part, { position, ...own })
    await this.#write(last, { position: batch.position, ...own })
    if (!this.#loop.isStopped) await invalidator.reload(changes)
    return batch.position === position ? POLL_MS : 0
  }

  async #write(changes: readonly Change[], checkpoint: Checkpoint): Promise<void> {
    const { position, reader, ageMs, clusterEpoch } = checkpoint
    const to = `${position} ${reader} ${Math.round(ageMs)} ${clusterEpoch} ${++this.#writes}`
    await this.#context.invalidator.advance(changes, { name: this.#name, from: this.#text, to })
    this.#remember(to)
  }

  #remember(text: string): void {
    if (text !== this.#text) this.#unchangedSinceMs = this.#context.time.now()
    this.#text = text
  }
}
