// Finds rows whose `startsAt` moves at each read of the list, as with `coalesce(starts_at, now())` in the query. Such a
// row is never due, or is due at different times in different processes.
import { validDateToMs } from '../columns.js'
import type { ParsedRow } from './rows.js'

/** A tenant may edit a start several times in a row. Only this many moves, over at least this long, are a mistake. */
const MOVES_MIN = 3
const MOVING_MS_MIN = 60_000
/** Two reads in quick succession can get the same `now()`. A start has stopped moving once it has stayed this long. */
const SETTLED_MS = 5_000

const PROBLEM =
  'startsAt changes at each read of the list, so its times keep moving. Return a stored time or null instead of now()'

interface Start {
  readonly startMs: number
  readonly changedAtMs: number
  /** How often the start has changed since it was last settled. */
  readonly moves: number
  readonly firstMoveAtMs: number
}

export class MovingStartDetector {
  #starts = new Map<string, Start>()

  /** Call it with the rows of each read. Replaces each row whose start keeps moving with a problem. */
  markMovingRowsInvalid(rows: Map<string, ParsedRow>, nowMs: number): void {
    const starts = new Map<string, Start>()
    for (const [name, row] of rows) {
      const startMs = 'problem' in row ? undefined : validDateToMs(row.when.startsAt)
      if (startMs === undefined) continue
      const start = afterRead(this.#starts.get(name), startMs, nowMs)
      starts.set(name, start)
      const isMoving = start.moves >= MOVES_MIN && start.changedAtMs - start.firstMoveAtMs >= MOVING_MS_MIN
      if (isMoving) rows.set(name, { problem: PROBLEM })
    }
    this.#starts = starts
  }
}

function afterRead(before: Start | undefined, startMs: number, nowMs: number): Start {
  const settled = { startMs, changedAtMs: nowMs, moves: 0, firstMoveAtMs: nowMs }
  if (before === undefined) return settled
  if (before.startMs === startMs) return nowMs - before.changedAtMs < SETTLED_MS ? before : settled
  return { ...settled, moves: before.moves + 1, firstMoveAtMs: before.moves === 0 ? nowMs : before.firstMoveAtMs }
}
