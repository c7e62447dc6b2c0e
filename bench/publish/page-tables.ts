// Formats the tables of the benchmarks page. They are the terminal's tables, relabelled for readers who do not know the
// benchmarks.
import { MANY, ONE, P99, REQUESTS } from '../harness/benchmark.js'
import type { Figure, Measured } from '../harness/result.js'
import { table } from '../harness/table.js'

/** Headers that need more than a capital letter. The stored results identify their figures by the names on the left. */
const HEADERS: Readonly<Record<string, string>> = {
  [ONE.title]: '1 caller',
  [MANY.title]: `${MANY.inFlight} callers`,
  [REQUESTS.title]: 'Throughput',
  [P99]: 'p99 latency, ms',
  'commands each': 'Commands per acquisition',
  'server CPU each, µs': 'Server CPU per acquisition, µs',
  lost: 'Leases lost',
  'release to grant, ms': 'Handover time, ms',
  'heap of a process, MB': 'Heap per process, MB',
  'leases that a leader lost': 'Leases lost',
  'one process that starts and rests': 'List size',
  'start, s': 'Startup, s',
  'commands sent a minute': 'Idle commands/min',
  'longest delay at rest, ms': 'Longest delay, ms',
  'admit, lock': 'admit, new token',
  'admit, leader': 'admit, repeated token',
  'transaction, lock': 'transaction, new token',
  'transaction, leader': 'transaction, repeated token',
  'saved to their rows/s': 'Saved/s',
}
/** Names of packages, methods and percentiles keep their case. */
const CASE_SENSITIVE_NAME = /^(better-sqlite3|node:sqlite|admit|transaction|set|p99)\b/

const formatHeader = (title: string): string =>
  HEADERS[title] ?? (CASE_SENSITIVE_NAME.test(title) ? title : title.charAt(0).toUpperCase() + title.slice(1))

const relabel = (figure: Figure): Figure => ({
  ...figure,
  column: formatHeader(figure.column),
  ...(figure.table !== undefined && { table: formatHeader(figure.table) }),
})

/** Matches the notes that are removed here, because bench/README.md states them once for all tables. */
const METHOD_NOTE = /^(Brackets give .*|Turns last \d+ ms\. ?)/gm

/** Returns the tables and then the notes. */
export function pageTables(measured: Measured): string[] {
  const text = table({ ...measured, figures: measured.figures.map(relabel) })
  // A terminal needs a word to mark a winner. On a page, bold is enough, and "0.99× faster" reads as a contradiction.
  return text
    .replaceAll(/ (?:faster|better)(\*\*(?: †)?)/g, (match, end) => end.padEnd(match.length))
    .replaceAll(METHOD_NOTE, '')
    .split('\n\n')
    .filter(Boolean)
}
