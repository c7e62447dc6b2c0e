// The time that a statement may wait for a connection, and may then keep it.
import { expect, it } from 'vitest'
import { StatementTimer } from '../../../../src/stores/shared/sql/statement-timer.js'
import { VirtualClock } from '../../../../src/testing/index.js'

it.each([
  { spareMs: 0, connectedMs: 700, endsMs: 1_000 },
  { spareMs: 600, connectedMs: 0, endsMs: 1_000 },
  { spareMs: 600, connectedMs: 700, endsMs: 1_700 },
  { spareMs: 600, connectedMs: 1_500, endsMs: 2_500 },
  { spareMs: 600, connectedMs: undefined, endsMs: 1_600 },
])(
  'a statement of 1 s with $spareMs ms to spare, connected after $connectedMs ms, times out after $endsMs ms',
  async ({ spareMs, connectedMs, endsMs }) => {
    const clock = new VirtualClock()
    const startMs = clock.monoMs()
    const ends: number[] = []
    const timer = new StatementTimer(clock, 1_000, spareMs, () => ends.push(clock.monoMs() - startMs))
    if (connectedMs !== undefined) clock.setTimer(connectedMs, () => timer.markConnected())
    await clock.advance(10_000)
    expect(ends).toEqual([endsMs])
  },
)
