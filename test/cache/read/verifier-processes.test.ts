// @module-tag servers
// `verifyRate` with one reading and two writing processes on Redis. A check that runs between another process's commit
// and its invalidation sees a mismatch, but must not report it.
import { expect, it, onTestFinished } from 'vitest'
import { bundleProgram } from '../../bundle-program.js'
import { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { RemoteProcess } from '../remote.js'
import type { Program } from './verifying-process.js'

/** The reader caches the ids 0 to 499, and the correct writes change only 0 to 99. */
const FORGOTTEN_ID = 499

it('100,000 verified reads during correct writes report nothing, and a forgotten invalidation is found', async () => {
  const redis = await RedisServer.start()
  const program = await bundleProgram(new URL('verifying-process.ts', import.meta.url))
  const startProcess = () => new RemoteProcess<Program>(program, [redis.port])
  const reader = startProcess()
  const writers = [startProcess(), startProcess()] as const
  onTestFinished(() => {
    for (const remote of [reader, ...writers]) remote.kill()
    return redis.stop()
  })
  // A writer that starts late would miss the reads.
  await Promise.all(writers.map((writer) => writer.call('connect')))

  const writeCounts = writers.map((writer) => writer.call('writeCorrectly'))
  await reader.call('readUntilVerified', 100_000)
  for (const writer of writers) await writer.call('stopWriting')
  expect(Math.min(...(await Promise.all(writeCounts)))).toBeGreaterThan(10)

  // The forgotten invalidation is reported after the second checks of all earlier mismatches, so any false report would
  // be among the events by then.
  await reader.call('skipRecheckDelay')
  await writers[0].call('writeWithoutInvalidation', FORGOTTEN_ID)
  await waitUntil('a report', async () => (await reader.call('read', FORGOTTEN_ID)).events.length > 0, 60_000)

  const { value, events } = await reader.call('read', FORGOTTEN_ID)
  expect(value).toBe(1)
  expect(events).toEqual([{ type: 'stale-entry', namespace: 'counters', key: FORGOTTEN_ID, ageMs: expect.any(Number) }])
})
