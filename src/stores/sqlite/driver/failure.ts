// Turns the errors of the SQLite drivers into a StoreError that names the file and says what to do.
import { messageOf } from '../../../core/causes.js'
import { HoldfastError, StoreError } from '../../../core/errors.js'

type ResultCode = 'BUSY' | 'LOCKED' | 'READONLY' | 'IOERR' | 'CORRUPT' | 'FULL' | 'CANTOPEN' | 'NOTADB' | 'OTHER'

const CODE_BY_NUMBER = new Map<number, ResultCode>([
  [5, 'BUSY'],
  [6, 'LOCKED'],
  [8, 'READONLY'],
  [10, 'IOERR'],
  [11, 'CORRUPT'],
  [13, 'FULL'],
  [14, 'CANTOPEN'],
  [26, 'NOTADB'],
])

/** The primary code is the low byte of an extended code, such as BUSY_SNAPSHOT. */
const toPrimaryCode = (extendedCode: number): ResultCode => CODE_BY_NUMBER.get(extendedCode & 0xff) ?? 'OTHER'

export function errorCodeOf(error: unknown): ResultCode {
  if (typeof error !== 'object' || error === null) return 'OTHER'
  const { code, errcode, rawCode, message } = error as {
    code?: unknown
    errcode?: unknown
    rawCode?: unknown
    message?: unknown
  }

  const numericCode = typeof errcode === 'number' ? errcode : rawCode // node:sqlite, libsql
  if (typeof numericCode === 'number') return toPrimaryCode(numericCode)

  if (typeof code === 'string' && code.startsWith('SQLITE_')) {
    const name = code.split('_')[1] ?? '' // better-sqlite3
    for (const knownCode of CODE_BY_NUMBER.values()) if (knownCode === name) return knownCode
  }

  // libsql, when it cannot open: 'ConnectionFailed("... /path: 14")', without a code.
  if (typeof message !== 'string') return 'OTHER'
  const [, codeInMessage] = /^ConnectionFailed\(.*: (\d+)"\)$/.exec(message) ?? []
  return codeInMessage === undefined ? 'OTHER' : toPrimaryCode(Number(codeInMessage))
}

export function isBusy(error: unknown): boolean {
  const code = errorCodeOf(error)
  return code === 'BUSY' || code === 'LOCKED'
}

export const NO_FILE_ROW_MESSAGE = 'the table holdfast_file is empty'

export const isMissingTable = (error: unknown): boolean => messageOf(error).includes('no such table')

/** Whether the operation wrote nothing and can succeed on a new connection. Opening a connection repairs the tables. */
export const isRetryable = (error: unknown): boolean =>
  isBusy(error) || isMissingTable(error) || messageOf(error) === NO_FILE_ROW_MESSAGE

/**
 * The outcome of a statement that failed outside a transaction. After IOERR or an unrecognised error, the statement may
 * have been applied. After any other error, SQLite has rolled the statement back.
 */
export function outcomeAfterError(error: unknown): 'none' | 'unknown' {
  const code = errorCodeOf(error)
  return code === 'IOERR' || code === 'OTHER' ? 'unknown' : 'none'
}

/** node:sqlite throws for an integer beyond 2^53 - 1. The other drivers round it, which `parseLeaseRow` detects. */
export const isOutOfRange = (error: unknown): boolean =>
  error instanceof RangeError && (error as { code?: unknown }).code === 'ERR_OUT_OF_RANGE'

const ADVICE_BY_CODE: Record<ResultCode, (path: string) => string> = {
  BUSY: (path) => `another process has locked ${path}: try again`,
  LOCKED: (path) => `another process has locked ${path}: try again`,
  READONLY: (path) =>
    `${path} cannot be written: let this user write the file and its directory. While no process has the file open, even reading it needs this, because SQLite must create its -wal and -shm files`,
  IOERR: (path) => `reading or writing ${path} failed: check the disk, and that the file is on a local file system`,
  CORRUPT: (path) =>
    `${path} is damaged: stop all processes that use it, move it away with its -wal and -shm files, and restart them; tokens will keep increasing`,
  FULL: (path) => `no space is left for ${path}, so nothing was written: free some disk space`,
  CANTOPEN: (path) =>
    `${path} cannot be opened: check that its directory exists and that this user may read and write the file and its directory`,
  NOTADB: (path) => `${path} is not an SQLite database: use a separate file for Holdfast`,
  OTHER: (path) => `SQLite rejected a command on ${path}: check the file with \`holdfast doctor\``,
}

export function toStoreError(error: unknown, path: string, outcome: 'none' | 'unknown'): HoldfastError {
  if (error instanceof HoldfastError) return error
  const outcomeNote = outcome === 'unknown' ? '; whether the last command was applied is unknown' : ''
  return new StoreError(`${ADVICE_BY_CODE[errorCodeOf(error)](path)}${outcomeNote} (${messageOf(error)})`, {
    outcome,
    cause: error,
  })
}
