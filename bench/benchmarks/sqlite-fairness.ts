// One contended key in an SQLite file, beside SQLite's busy handler, which favours the process that has just written.
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { type Defer, HOLDFAST, type Samples } from '../harness/benchmark.js'
import { compete, summary } from '../measure/competition.js'
import { scratchFile } from '../measure/scratch.js'
import type { Task } from '../workers/competitor.js'

const runOf = (way: Task['way']) => async (seconds: number, defer: Defer) => {
  const at = scratchFile(defer)
  if (way === 'busyHandler') {
    const db = new Database(at)
    db.exec('PRAGMA journal_mode = WAL; CREATE TABLE lock (key TEXT PRIMARY KEY) WITHOUT ROWID')
    db.close()
  }
  const reports = await compete({ way, at, limit: 1, callers: 1, workMs: 0, pauseMs: 0, seconds })
  // A starved process waits once, which the 99th percentile does not show.
  const { 'p99 wait, ms': _, ...rest } = summary(reports, seconds)
  const longestMs = reports.flatMap(({ waitsMs }) => waitsMs).reduce((a, b) => Math.max(a, b))
  return { ...rest, 'longest wait, ms': longestMs }
}

export default {
  title: 'Four processes acquire and release one key in an SQLite file',
  seconds: 1,
  better: { 'acquisitions/s': 'higher', fairness: 'higher', 'longest wait, ms': 'lower' },
  subjects: [
    { name: HOLDFAST, run: runOf('sqliteStore') },
    { name: 'busy handler', against: HOLDFAST, run: runOf('busyHandler') },
  ],
} satisfies Samples
