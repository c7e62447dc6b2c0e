// @module-tag unit
// `StatementTimer` limits how long a statement waits for a pooled connection, and how long it then runs. Without
// `spareMs`, both share one timeout. With it, the wait may take that much longer, and the statement then gets a full
// timeout of its own.
import { expect, it } from 'vitest'
import { StatementTimer } from '../../../../src/stores/shared/sql/statement-timer.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it.each([
  { spareMs: 0, connectedAtMs: 700, firesAtMs: 1_000 },
  { spareMs: 600, connectedAtMs: 0, firesAtMs: 1_000 },
  { spareMs: 600, connectedAtMs: 700, firesAtMs: 1_700 },
  { spareMs: 600, connectedAtMs: 1_500, firesAtMs: 2_500 },
  { spareMs: 600, connectedAtMs: undefined, firesAtMs: 1_600 }, // never gets a connection
])(
  'a 1 s timeout with spareMs $spareMs and a connection at $connectedAtMs ms fires at $firesAtMs ms',
  async ({ spareMs, connectedAtMs, firesAtMs }) => {
    const clock = new VirtualClock()
    const startMs = clock.monoMs()
    const firedAtMs: number[] = []
    const timer = new StatementTimer(clock, 1_000, spareMs, () => firedAtMs.push(clock.monoMs() - startMs))

    if (connectedAtMs !== undefined) clock.setTimer(connectedAtMs, () => timer.markConnected())
    await clock.advance(10_000)

    expect(firedAtMs).toEqual([firesAtMs])
  },
)
