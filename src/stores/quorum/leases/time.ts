// Reads the time of day from the nodes of a quorum. A majority must agree on the time, so that one node with a wrong
// clock cannot make a scheduled job run early or late.
import type { CallOptions } from '../../../protocol/contract.js'
import { checkCall, type Quorum, runRound, successfulAnswers } from './quorum.js'

const AGREEMENT_MS = 5_000

/** Returns NaN if a majority answers, but does not agree. */
export async function readMajorityTimeMs(quorum: Quorum, key: string, call?: CallOptions): Promise<number> {
  const { clock, majority } = quorum
  const what = 'a reading of the clock'
  checkCall(quorum, call, what)
  // Nodes answer at different moments, so their offsets from the monotonic clock are compared.
  const offsetMs = await runRound<number, number>(quorum, call, {
    label: what,
    send: async (store, options) => ((await store.timeMs?.(key, options)) ?? Number.NaN) - clock.monoMs(),
    decide(replies) {
      const offsets = successfulAnswers(replies)
      const isAgreed = (one: number): boolean =>
        offsets.filter((other) => Math.abs(other - one) <= AGREEMENT_MS).length >= majority
      const isOver = offsets.length >= majority && !replies.includes(undefined)
      return offsets.find(isAgreed) ?? (isOver ? Number.NaN : undefined)
    },
  })
  return clock.monoMs() + offsetMs
}
