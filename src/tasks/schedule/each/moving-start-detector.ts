// `scheduleEach` reads its rows periodically, and counts a row's interval from its `startsAt`. With a query such
// as `coalesce(starts_at, now())`, that start moves at each read, so the row is never due, or is due at different times
// in different processes.
import { validDateToMs } from '../columns.js'
import type { ParsedRow } from './rows.js'

/** A tenant may edit a start several times in a row. Only this many moves, over at least this long, are a mistake. */
const MOVES_MIN = 3
const MOVING_MS_MIN = 60_000
/** Two reads in quick succession can get the same `now()`. A start has stopped moving once it has stayed this long. */
const SETTLED_MS = 5_000

const MOVING_START_PROBLEM =
  'startsAt changes at each read of the list, so its times keep moving. Return a stored time or null instead of now()'

interface StartHistory {
  readonly startMs: number
  readonly changedAtMs: number
  /** How often the start has changed since it was last settled. */
  readonly moves: number
  readonly firstMoveAtMs: number
}

export class MovingStartDetector {
  #historyByName = new Map<string, StartHistory>()

  markMovingRowsInvalid(rows: Map<string, ParsedRow>, nowMs: number): void {
    const historyByName = new Map<string, StartHistory>()
    for (const [name, row] of rows) {
      const startMs = 'problem' in row ? undefined : validDateToMs(row.when.startsAt)
      if (startMs === undefined) continue

      const history = updateHistory(this.#historyByName.get(name), startMs, nowMs)
      historyByName.set(name, history)

      const isMoving = history.moves >= MOVES_MIN && history.changedAtMs - history.firstMoveAtMs >= MOVING_MS_MIN
      if (isMoving) rows.set(name, { problem: MOVING_START_PROBLEM })
    }
    this.#historyByName = historyByName
  }
}

function updateHistory(previous: StartHistory | undefined, startMs: number, nowMs: number): StartHistory {
  const freshHistory = { startMs, changedAtMs: nowMs, moves: 0, firstMoveAtMs: nowMs }
  if (previous === undefined) return freshHistory
  if (previous.startMs === startMs) return nowMs - previous.changedAtMs < SETTLED_MS ? previous : freshHistory
  return {
    ...freshHistory,
    moves: previous.moves + 1,
    firstMoveAtMs: previous.moves === 0 ? nowMs : previous.firstMoveAtMs,
  }
}
