// Where the tokens of the memory store and of records in memory begin, for fences that outlive the process.
import { execFileSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { memoryRecords, memoryStore } from '../../../../src/stores/memory/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'

const lease = { key: 'report', claim: 'a', holder: 'a', ttlMs: 1_000 }
const run = { ...lease, fingerprint: 'f', retentionMs: 1_000, takeOver: false }

async function tokens(clock?: VirtualClock): Promise<number[]> {
  const options = clock === undefined ? {} : { clock }
  const granted = await memoryStore(options).acquire(lease)
  const begun = await memoryRecords(options).begin(run)
  if (granted.is !== 'granted' || begun.is !== 'run') throw new Error('the key was taken')
  return [granted.token, begun.token]
}

it('a restarted process is given bigger tokens than the one before', async () => {
  const entry = fileURLToPath(new URL('../../../../dist/stores/memory/index.js', import.meta.url))
  const program = `
    const { memoryRecords, memoryStore } = await import(${JSON.stringify(entry)})
    const [store, records] = [memoryStore(), memoryRecords()]
    const last = []
    for (const claim of ['a', 'b', 'c']) {
      const grant = { ...${JSON.stringify(run)}, claim }
      last[0] = (await store.acquire(grant)).token
      await store.release(grant)
      last[1] = (await records.begin(grant)).token
      await records.finish(grant, { is: 'forgotten' }, 1_000)
    }
    console.log(JSON.stringify(last))`
  const before = JSON.parse(
    execFileSync(process.execPath, ['--input-type=module', '-e', program], { encoding: 'utf8' }),
  )
  const [ofLease = 0, ofRun = 0] = await tokens()
  expect(ofLease).toBeGreaterThan(before[0])
  expect(ofRun).toBeGreaterThan(before[1])
})

it('a new store in the same process is given bigger tokens than the one before, also within a millisecond', async () => {
  let last = 0
  for (let i = 0; i < 50; i++) {
    const store = memoryStore()
    for (const claim of ['a', 'b', 'c']) {
      const granted = await store.acquire({ ...lease, claim })
      if (granted.is !== 'granted') throw new Error('the key was taken')
      expect(granted.token).toBeGreaterThan(last)
      last = granted.token
      await store.release({ ...lease, claim, token: last })
    }
  }
})

it('with the clock of a test tokens are 1, 2, 3 on every run', async () => {
  const clock = new VirtualClock()
  expect(await tokens(clock)).toEqual([1, 1])
  const leases = createLeases({ store: memoryStore({ clock }), clock })
  const seen: number[] = []
  for (let i = 0; i < 3; i++) seen.push(await leases.hold('report', ({ token }) => token))
  expect(seen).toEqual([1, 2, 3])
})
