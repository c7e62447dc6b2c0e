// Measures how fairly processes share one contended lock in an SQLite file. The alternative is SQLite's busy handler,
// which favours the process that has just written.
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { type Defer, HOLDFAST, type Samples } from '../harness/benchmark.js'
import { compete, summarizeReports } from '../measure/competition.js'
import { scratchFile } from '../measure/scratch.js'
import type { Task } from '../workers/competitor.js'

const createSampler = (way: Task['way']) => async (seconds: number, defer: Defer) => {
  const path = scratchFile(defer)
  if (way === 'busyHandler') {
    const db = new Database(path)
    db.exec('PRAGMA journal_mode = WAL; CREATE TABLE lock (key TEXT PRIMARY KEY) WITHOUT ROWID')
    db.close()
  }

  const reports = await compete({ way, at: path, limit: 1, callers: 1, workMs: 0, pauseMs: 0, seconds })
  // Report the longest wait instead of the p99, because a starved process records only one long wait.
  const { 'p99 wait, ms': _, ...otherColumns } = summarizeReports(reports, seconds)
  const longestMs = reports.flatMap(({ waitsMs }) => waitsMs).reduce((a, b) => Math.max(a, b))
  return { ...otherColumns, 'longest wait, ms': longestMs }
}

export default {
  title: 'Four processes acquire and release one key in an SQLite file',
  seconds: 1,
  better: { 'acquisitions/s': 'higher', fairness: 'higher', 'longest wait, ms': 'lower' },
  subjects: [
    { name: HOLDFAST, run: createSampler('sqliteStore') },
    { name: 'busy handler', against: HOLDFAST, run: createSampler('busyHandler') },
  ],
} satisfies Samples
