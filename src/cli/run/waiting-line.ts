// The line on a terminal that says which holder this process is waiting for, and how long it has waited.
import { systemClock } from '../../core/clock.js'
import { sleep } from '../../core/sleep.js'
import type { LeaseEvent, LeaseStore } from '../../index.js'
import { formatHolderNames } from '../commands/lease-info.js'
import { escapeName, formatExactDuration, log, quote, roughDuration, showStatus } from '../text.js'
import { isInForeground } from './process-group.js'

const REDRAW_INTERVAL_MS = 1_000

export class WaitingLine {
  readonly #store: LeaseStore
  readonly #waitLimitText: string
  #redrawController: AbortController | undefined

  constructor(store: LeaseStore, waitMs: number) {
    this.#store = store
    this.#waitLimitText = Number.isFinite(waitMs) ? `up to ${formatExactDuration(waitMs)}` : 'no time limit'
  }

  onEvent(event: LeaseEvent): void {
    if (event.type === 'acquired') this.clear()
    if (event.type !== 'waiting' || !process.stderr.isTTY) return
    const holder = escapeName(event.holder) || 'another process'
    // A background job that redraws its line would overwrite the shell's prompt.
    if (process.env.TERM !== 'dumb' && isInForeground()) void this.#redrawUntilCleared(event.key, holder)
    else log(`waiting (${this.#waitLimitText}) for ${quote(event.key)}, held by ${holder}`)
  }

  clear(): void {
    this.#redrawController?.abort()
    showStatus('')
  }

  async #redrawUntilCleared(key: string, firstHolder: string): Promise<void> {
    this.clear()
    this.#redrawController = new AbortController()
    const { signal } = this.#redrawController

    const startedAtMs = performance.now()
    let holders = firstHolder
    while (!signal.aborted) {
      const seconds = Math.floor((performance.now() - startedAtMs) / 1_000)
      const waited = seconds === 0 ? '0 s' : roughDuration(seconds * 1_000)
      if (isInForeground())
        showStatus(`waiting ${waited} (${this.#waitLimitText}) for ${quote(key)}, held by ${holders}`)
      await sleep(systemClock, REDRAW_INTERVAL_MS, { signal })
      if (signal.aborted) return

      try {
        const record = await this.#store.inspect(key)
        if (record?.state === 'held') holders = formatHolderNames(record)
      } catch {
        // Ignored here, because the waiting `acquire` call reports failures of the store.
      }
    }
  }
}
