// The application has ten times the keys. Its traffic to the servers grows no faster than its work.
import { expect } from 'vitest'
import { now } from './feature.js'
import { everyday, type Stage } from './stage.js'
import { USUAL_STORES } from './stores.js'

async function bytesPerWork(stage: Stage, scale: number): Promise<number> {
  const both = await stage.startTwo({ scale })
  const bytes = () => both[0].bytes + both[1].bytes
  const [since, before] = [now(), bytes()]
  await stage.goesOn(undefined, since + 2_000)
  const cost = (bytes() - before) / stage.lines.filter(({ type, at }) => type === 'done' && at > since).length
  await Promise.all(both.map((process) => process.stop()))
  return cost
}

everyday('ten-times', 'a piece of work costs about the same with ten times the keys', USUAL_STORES, async (stage) => {
  const small = await bytesPerWork(stage, 1)
  expect(await bytesPerWork(stage, 10)).toBeLessThan(2 * small)
})
