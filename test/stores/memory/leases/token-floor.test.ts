// A fence in a database remembers the highest token after the process has exited. So a new memory store, and new
// in-memory idempotency records, must start above the tokens of earlier ones.
import { execFileSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { memoryRecords, memoryStore } from '../../../../src/stores/memory/index.js'
import { VirtualClock } from '../../../../src/testing/index.js'

const acquireRequest = { key: 'report', claim: 'a', holder: 'a', ttlMs: 1_000 }
const beginRequest = { ...acquireRequest, fingerprint: 'f', retentionMs: 1_000, takeOver: false }

/** Returns the first token of a new store, and the first token of new records. */
async function takeFirstTokens(clock?: VirtualClock): Promise<{ leaseToken: number; runToken: number }> {
  const options = clock === undefined ? {} : { clock }
  const granted = await memoryStore(options).acquire(acquireRequest)
  const begun = await memoryRecords(options).begin(beginRequest)
  if (granted.is !== 'granted' || begun.is !== 'run') throw new Error('the key was taken')
  return { leaseToken: granted.token, runToken: begun.token }
}

it('a restarted process gets higher tokens than the previous process', async () => {
  const entry = fileURLToPath(new URL('../../../../dist/stores/memory/index.js', import.meta.url))
  // The previous process takes three leases and three runs, and prints the last token of each kind.
  const program = `
    const { memoryRecords, memoryStore } = await import(${JSON.stringify(entry)})
    const [store, records] = [memoryStore(), memoryRecords()]
    const last = []
    for (const claim of ['a', 'b', 'c']) {
      const grant = { ...${JSON.stringify(beginRequest)}, claim }
      last[0] = (await store.acquire(grant)).token
      await store.release(grant)
      last[1] = (await records.begin(grant)).token
      await records.finish(grant, { is: 'forgotten' }, 1_000)
    }
    console.log(JSON.stringify(last))`
  const output = execFileSync(process.execPath, ['--input-type=module', '-e', program], { encoding: 'utf8' })
  const [previousLeaseToken, previousRunToken] = JSON.parse(output)

  const { leaseToken, runToken } = await takeFirstTokens()

  expect(leaseToken).toBeGreaterThan(previousLeaseToken)
  expect(runToken).toBeGreaterThan(previousRunToken)
})

it('a new store gets higher tokens than the previous store of its process, even within a millisecond', async () => {
  let lastToken = 0
  for (let i = 0; i < 50; i++) {
    const store = memoryStore()
    for (const claim of ['a', 'b', 'c']) {
      const granted = await store.acquire({ ...acquireRequest, claim })
      if (granted.is !== 'granted') throw new Error('the key was taken')
      expect(granted.token).toBeGreaterThan(lastToken)

      lastToken = granted.token
      await store.release({ ...acquireRequest, claim, token: lastToken })
    }
  }
})

it('with an injected clock, the tokens of every new store are 1, 2, 3', async () => {
  const clock = new VirtualClock()
  expect(await takeFirstTokens(clock)).toEqual({ leaseToken: 1, runToken: 1 })

  const leases = createLeases({ store: memoryStore({ clock }), clock })
  const tokens: number[] = []
  for (let i = 0; i < 3; i++) tokens.push(await leases.hold('report', ({ token }) => token))
  expect(tokens).toEqual([1, 2, 3])
})
