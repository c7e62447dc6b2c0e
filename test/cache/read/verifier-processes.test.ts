// `verifyRate` with one reading and two writing processes on Redis.
import { expect, it, onTestFinished } from 'vitest'
import { bundleProgram } from '../../bundle-program.js'
import { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { RemoteProcess } from '../remote.js'
import type { Program } from './verifying-process.js'

it('100,000 verified reads beside correct writers report nothing, and a forgotten invalidation is found', async () => {
  const redis = await RedisServer.start()
  const program = await bundleProgram(new URL('verifying-process.ts', import.meta.url))
  const start = () => new RemoteProcess<Program>(program, [redis.port])
  const [reader, ...writers] = [start(), start(), start()]
  onTestFinished(() => {
    for (const each of [reader, ...writers]) each.kill()
    return redis.stop()
  })
  // A writer that starts late would miss the reads.
  await Promise.all(writers.map((writer) => writer.call('connect')))
  const writes = writers.map((writer) => writer.call('writeCorrectly'))
  await reader.call('readUntilVerified', 100_000)
  for (const writer of writers) await writer.call('stopWriting')
  expect(Math.min(...(await Promise.all(writes)))).toBeGreaterThan(10)

  await reader.call('recheckAtOnce')
  // Its report comes after the second checks of all earlier differences.
  await writers[0].call('writeWithoutInvalidation', 499)
  await waitUntil('a report', async () => (await reader.call('read', 499)).events.length > 0, 60_000)
  expect(await reader.call('read', 499)).toEqual({
    value: 1,
    events: [{ type: 'stale-entry', namespace: 'counters', key: 499, ageMs: expect.any(Number) }],
  })
})
