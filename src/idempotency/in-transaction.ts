// Commits the idempotency record and the application's writes in one transaction, so the outcome is never unknown. A
// concurrent request with the same key waits for the lock on the record's row. If the first transaction commits, the
// waiting request gets the recorded result. If the first transaction rolls back, the waiting request runs the work.

import { checkFunction, checkMethods, checkWorkIsLast } from '../core/checks.js'
import { InvalidArgumentError, LeaseLostError } from '../core/errors.js'
import { systemRandom } from '../core/random.js'
import { inOnceSpan } from '../core/telemetry.js'
import { failureCodec } from './codec.js'
import type { BeginRequest, Begun, StoredEnd, SyncTransactionRecords, TransactionRecords } from './contract.js'
import { InProgressError, KeyReusedError, UnknownOutcomeError } from './errors.js'
import type { RunInfo } from './options.js'
import { type RecordOptions, type RecordSettings, resolveRecordSettings } from './options.js'
import { encodeResult, replayOutcome } from './stored-outcome.js'

/** The argument that `onceInTransaction` passes to `work`. */
export type TransactionRun = Omit<RunInfo, 'signal'>

/**
 * The ttl of a run, longer than any transaction. A run records its result before the transaction commits, so other
 * sessions never see the run in progress and never wait for this ttl.
 */
const TTL_MS = 86_400_000

/**
 * Runs `work` once for the key inside your transaction, so that its writes and its recorded result commit together. The
 * transaction must be on the database of the records. If the work throws, roll the transaction back.
 *
 * `tx` can be the transaction of an ORM. With a synchronous SQLite driver, the call is synchronous, and `work` must be
 * synchronous too.
 *
 * The call fails with KeyReusedError, RecordedFailureError, StoreError, InvalidArgumentError (also if the codec rejects
 * the result), or the error of the driver or the work. If `once` has used the same key outside a transaction, the call
 * can also fail with InProgressError or UnknownOutcomeError.
 *
 * @example
 * ```ts
 * const records = sqliteTransactionRecords()
 * const options = { key: keyOf('reports', 'daily', 'b8c1'), fingerprint: fingerprintOf({ body: 'all is well' }) }
 * db.exec('BEGIN IMMEDIATE')
 * const result = onceInTransaction(db, records, options, () => {
 *   db.prepare("UPDATE reports SET body = 'all is well' WHERE id = 'daily'").run()
 *   return { written: true }
 * })
 * db.exec('COMMIT') // and 'ROLLBACK' when something was thrown
 * ```
 */
export function onceInTransaction<Transaction, T>(
  tx: Transaction,
  records: SyncTransactionRecords<Transaction>,
  options: RecordOptions<T>,
  work: (run: TransactionRun) => T,
): T
export function onceInTransaction<Transaction, T>(
  tx: Transaction,
  records: TransactionRecords<Transaction>,
  options: RecordOptions<T>,
  work: (run: TransactionRun) => T | Promise<T>,
): Promise<T>
export function onceInTransaction<Transaction, T>(
  tx: Transaction,
  records: TransactionRecords<Transaction> | SyncTransactionRecords<Transaction>,
  options: RecordOptions<T>,
  work: (run: TransactionRun) => T | Promise<T>,
): T | Promise<T> {
  if (typeof records === 'object' && records !== null && 'inSyncTransaction' in records) {
    const isAsynchronous = records.inSyncTransaction.isAsynchronous?.(tx) === true
    if (!isAsynchronous) return inSync(tx, records, options, work as (run: TransactionRun) => T)
  }
  return inAsync(tx, records as TransactionRecords<Transaction>, options, work)
}

function inSync<Transaction, T>(
  tx: Transaction,
  { inSyncTransaction }: SyncTransactionRecords<Transaction>,
  options: RecordOptions<T>,
  work: (run: TransactionRun) => T,
): T {
  checkWorkIsLast(options, work)
  const settings = resolveRecordSettings(options)
  checkFunction('work', work)
  const request = requestOf(settings)
  const begun = inSyncTransaction.begin(tx, request)
  if (begun.is !== 'run') return replayOrThrow(begun, settings)
  const value = inOnceSpan(work, infoOf(request.key, begun))
  if (typeof (value as { then?: unknown } | null)?.then === 'function') {
    throw new InvalidArgumentError(
      'work',
      work,
      'must not be async: a synchronous driver would finish the transaction at the first await',
    )
  }
  const end: StoredEnd = { is: 'returned', text: encodeResult(value, settings) }
  checkRecorded(inSyncTransaction.finish(tx, request, end, settings.retentionMs), request.key, begun.token)
  return value
}

async function inAsync<Transaction, T>(
  tx: Transaction,
  records: TransactionRecords<Transaction>,
  options: RecordOptions<T>,
  work: (run: TransactionRun) => T | Promise<T>,
): Promise<T> {
  const inTransaction = (records as Partial<TransactionRecords<Transaction>> | null)?.inTransaction
  checkMethods(
    'records',
    inTransaction,
    ['begin', 'finish'],
    'must be records that support transactions, such as postgresRecords(pool)',
  )
  checkWorkIsLast(options, work)
  const settings = resolveRecordSettings(options)
  checkFunction('work', work)
  const request = requestOf(settings)
  const begun = await records.inTransaction.begin(tx, request)
  if (begun.is !== 'run') return replayOrThrow(begun, settings)
  const value = await inOnceSpan(work, infoOf(request.key, begun))
  const end: StoredEnd = { is: 'returned', text: encodeResult(value, settings) }
  checkRecorded(await records.inTransaction.finish(tx, request, end, settings.retentionMs), request.key, begun.token)
  return value
}

const requestOf = <T>({ key, fingerprint, holder, retentionMs }: RecordSettings<T>): BeginRequest => ({
  key,
  fingerprint,
  claim: systemRandom.claim(),
  holder,
  ttlMs: TTL_MS,
  retentionMs,
  takeOver: false,
})

const infoOf = (key: string, { token, attempt, afterUnknown }: Begun & { is: 'run' }): TransactionRun => ({
  key,
  token,
  attempt,
  afterUnknown,
})

function replayOrThrow<T>(begun: Exclude<Begun, { is: 'run' }>, settings: RecordSettings<T>): T {
  const { key, codec } = settings
  if (begun.is === 'done') return replayOutcome(begun.end, { codec, failureCodec })
  if (begun.is === 'reused') throw new KeyReusedError(key, begun.state)
  if (begun.is === 'unknown') throw new UnknownOutcomeError(key, begun)
  throw new InProgressError(key, begun.is === 'running' ? begun : { holder: 'another', remainingMs: 0 }, 0)
}

/**
 * Throws if the run was lost. An open transaction keeps the record's row locked, so no other run can take over. The
 * answer `lost` therefore means that `tx` was not an open transaction.
 */
function checkRecorded(answer: 'recorded' | 'lost', key: string, token: number): void {
  if (answer === 'lost') throw new LeaseLostError(key, token, 'taken')
}
