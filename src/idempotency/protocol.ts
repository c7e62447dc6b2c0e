// The rules of idempotency records, as pure functions over (record, request, now). Memory and SQLite run them directly.
// The other stores implement them in SQL or Lua, and the same test cases run on all.
//
// `begin` turns a free key into a running one. `finish` stores the result or the error, and the key is then done until
// its retention ends. `finish` can also report that the run had no effect (`forgotten`), which frees the key again.
//
// If a run expires before `finish`, its outcome is unknown. While that record is kept, only a `begin` with `takeOver`
// can start another run.
import type { BeginRequest, Begun, End, RecordView, StoredEnd } from './contract.js'

/** The record of one key. Times are ms of the store's clock. */
export interface RecordState {
  readonly state: 'free' | 'running' | 'done'
  readonly fingerprint: string
  /** The claim that is running, ran last, or was withdrawn. */
  readonly claim: string
  readonly holder: string
  readonly token: number
  readonly attempt: number
  /** Whether an earlier run of this key ended with an unknown outcome. */
  readonly afterUnknown: boolean
  /** When the run expires; 0 unless the state is `running`. */
  readonly runEndsMs: number
  /** When the record expires. */
  readonly keepMs: number
  readonly end: StoredEnd | null
}

/**
 * A claim is withdrawn or its run is forgotten, and the key becomes free. A delayed `begin` with that claim may still
 * arrive and must be refused. So the record is kept until the run would have expired, and then for this many ms more.
 * If there is no unexpired run, these ms start at once.
 */
export const ENDED_RETENTION_MS = 60_000

/** The answer and the next record. If nothing changed, `record` is the object that was passed in. */
export interface RecordTransition<Answer> {
  readonly record: RecordState | undefined
  readonly answer: Answer
}

/** Starts a run, or says why the claim must not run. `nextToken` returns a token above its argument. */
export function begin(
  before: RecordState | undefined,
  request: BeginRequest,
  nowMs: number,
  nextToken: (previous: number) => number,
): RecordTransition<Begun> {
  const { key: _, takeOver, ttlMs, retentionMs, ...asked } = request
  const run = (attempt: number, token: number, afterUnknown: boolean): RecordTransition<Begun> => ({
    record: {
      ...asked,
      state: 'running',
      token,
      attempt,
      afterUnknown,
      runEndsMs: nowMs + ttlMs,
      keepMs: nowMs + ttlMs + retentionMs,
      end: null,
    },
    answer: { is: 'run', token, attempt, afterUnknown },
  })
  const unchanged = (answer: Begun): RecordTransition<Begun> => ({ record: before, answer })

  if (before === undefined || nowMs >= before.keepMs) return run(1, nextToken(before?.token ?? 0), false)
  const { state, token, attempt, holder } = before
  if (state === 'free') {
    return before.claim === asked.claim ? unchanged({ is: 'ended' }) : run(attempt + 1, nextToken(token), false)
  }
  const hasExpired = state === 'running' && nowMs >= before.runEndsMs
  if (before.fingerprint !== asked.fingerprint)
    return unchanged({ is: 'reused', state: hasExpired ? 'unknown' : state })
  if (before.end !== null) return unchanged({ is: 'done', end: before.end, token, attempt })
  if (hasExpired) {
    return takeOver
      ? run(attempt + 1, nextToken(token), true)
      : unchanged({ is: 'unknown', holder, token, attempt, forMs: nowMs - before.runEndsMs })
  }
  if (before.claim !== asked.claim)
    return unchanged({ is: 'running', holder, token, remainingMs: before.runEndsMs - nowMs })
  const runEndsMs = Math.max(before.runEndsMs, nowMs + ttlMs)
  return {
    record: { ...before, runEndsMs, keepMs: runEndsMs + retentionMs },
    answer: { is: 'run', token, attempt, afterUnknown: before.afterUnknown },
  }
}

export function extend(
  before: RecordState | undefined,
  claim: string,
  ttlMs: number,
  retentionMs: number,
  nowMs: number,
): RecordTransition<'extended' | 'lost'> {
  if (before?.state !== 'running' || before.claim !== claim || nowMs >= before.runEndsMs) {
    return { record: before, answer: 'lost' }
  }
  const runEndsMs = Math.max(before.runEndsMs, nowMs + ttlMs)
  return { record: { ...before, runEndsMs, keepMs: runEndsMs + retentionMs }, answer: 'extended' }
}

/** Records an outcome. Repeating the request is harmless, and a recorded outcome never changes. */
export function finish(
  before: RecordState | undefined,
  claim: string,
  end: End,
  retentionMs: number,
  nowMs: number,
): RecordTransition<'recorded' | 'lost'> {
  if (before === undefined || before.claim !== claim || nowMs >= before.keepMs)
    return { record: before, answer: 'lost' }
  if (before.state !== 'running') {
    const same = before.state === 'free' ? end.is === 'forgotten' : end.is === before.end?.is
    return { record: before, answer: same ? 'recorded' : 'lost' }
  }
  return { record: ended(before, end, retentionMs, nowMs), answer: 'recorded' }
}

function ended(before: RecordState, end: End, retentionMs: number, nowMs: number): RecordState {
  if (end.is === 'unknown') return unknown(before, retentionMs, nowMs)
  // `forgotten` means that this run had no effect. If this run took over from a run with an unknown outcome, that
  // earlier run may have had its effect. The key then goes back to unknown instead of becoming free.
  if (end.is === 'forgotten') return before.afterUnknown ? unknown(before, retentionMs, nowMs) : free(before, nowMs)
  return { ...before, state: 'done', runEndsMs: 0, keepMs: nowMs + retentionMs, end }
}

const unknown = (before: RecordState, retentionMs: number, nowMs: number): RecordState => ({
  ...before,
  runEndsMs: Math.min(before.runEndsMs, nowMs),
  keepMs: nowMs + retentionMs,
})

/** Frees the key. The token, the attempts and the ended claim are remembered for a while. */
const free = (before: RecordState, nowMs: number): RecordState => ({
  ...before,
  state: 'free',
  fingerprint: '',
  holder: '',
  afterUnknown: false,
  runEndsMs: 0,
  keepMs: Math.max(before.runEndsMs, nowMs) + ENDED_RETENTION_MS,
})

export function withdraw(before: RecordState | undefined, claim: string, nowMs: number): RecordState | undefined {
  if (before === undefined || nowMs >= before.keepMs) {
    const token = before?.token ?? 0
    return free({ ...NOTHING, claim, token }, nowMs)
  }
  if (before.state !== 'running' || before.claim !== claim) return before
  return before.afterUnknown ? { ...before, runEndsMs: Math.min(before.runEndsMs, nowMs) } : free(before, nowMs)
}

const NOTHING: RecordState = {
  state: 'free',
  fingerprint: '',
  claim: '',
  holder: '',
  token: 0,
  attempt: 0,
  afterUnknown: false,
  runEndsMs: 0,
  keepMs: 0,
  end: null,
}

/** The record as `inspect` returns it. Null if it has expired or never had a run. */
export function toRecordView(key: string, record: RecordState | undefined, nowMs: number): RecordView | null {
  if (record === undefined || nowMs >= record.keepMs || record.attempt === 0) return null
  const { state, fingerprint, holder, token, attempt, runEndsMs, keepMs, end } = record
  const hasExpired = state === 'running' && nowMs >= runEndsMs
  return {
    key,
    state: hasExpired ? 'unknown' : state,
    fingerprint,
    holder,
    token,
    attempt,
    remainingMs: (state === 'running' && !hasExpired ? runEndsMs : keepMs) - nowMs,
    end,
  }
}
