// Reads the time of day from the nodes of a quorum. A majority must agree on the time, so that one node with a wrong
// clock cannot shift the times that an election records.
import type { CallOptions } from '../../../protocol/contract.js'
import { checkCall, type Quorum, runRound, successfulAnswers } from './quorum.js'

const CLOCK_TOLERANCE_MS = 5_000

/** Returns NaN if a majority answers, but does not agree. */
export async function readMajorityTimeMs(quorum: Quorum, key: string, call?: CallOptions): Promise<number> {
  const { clock, majority } = quorum
  const label = 'a reading of the clock'
  checkCall(quorum, call, label)

  // Nodes answer at different moments, so their offsets from the monotonic clock are compared.
  const offsetMs = await runRound<number, number>(quorum, call, {
    label,
    send: async (store, options) => ((await store.timeMs?.(key, options)) ?? Number.NaN) - clock.monoMs(),
    decide(replies) {
      const offsets = successfulAnswers(replies)
      const hasMajority = (offset: number): boolean =>
        offsets.filter((other) => Math.abs(other - offset) <= CLOCK_TOLERANCE_MS).length >= majority
      const isRoundComplete = offsets.length >= majority && !replies.includes(undefined)
      return offsets.find(hasMajority) ?? (isRoundComplete ? Number.NaN : undefined)
    },
  })
  return clock.monoMs() + offsetMs
}
