// `JobQueue` limits the number of background jobs that run concurrently.
import { expect, it } from 'vitest'
import { JobQueue } from '../../src/core/job-queue.js'
import { VirtualClock } from '../../src/testing/index.js'

it('a JobQueue with a limit of 2 starts jobs in order, two at a time, also after it has been empty', async () => {
  const clock = new VirtualClock()
  const jobs = new JobQueue(2)

  for (let round = 0; round < 2; round++) {
    const startMs = clock.monoMs()
    const started: string[] = []

    for (const name of 'abcde')
      jobs.add(() => {
        started.push(`${name}${clock.monoMs() - startMs}`)
        return new Promise((resolve) => clock.setTimer(10, resolve))
      })
    await clock.advance(100)

    // Each job's name, followed by its start time in ms.
    expect(started).toEqual(['a0', 'b0', 'c10', 'd10', 'e20'])
  }
})
