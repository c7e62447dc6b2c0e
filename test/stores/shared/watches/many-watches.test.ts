// A process that waits for many keys at once: Node warns of a memory leak as soon as one signal has eleven listeners.
import { afterEach, beforeEach, expect, it } from 'vitest'
import { createLeases, type LeaseStore } from '../../../../src/index.js'
import { memoryCapabilities, memoryStore } from '../../../../src/stores/memory/index.js'
import { quorumStore } from '../../../../src/stores/quorum/index.js'
import { createVersionedStore } from '../../../../src/stores/shared/versioned/store.js'
import { VersionedRegister } from '../../../../src/testing/versioned-register.js'
import { waitUntil } from '../../../servers/waiting.js'

const KEYS = Array.from({ length: 30 }, (_, i) => `k${i}`)

const warnings: Error[] = []
const hear = (warning: Error) => void warnings.push(warning)
beforeEach(() => {
  warnings.length = 0
  process.on('warning', hear)
})
afterEach(() => {
  process.off('warning', hear)
})

function versionedStores(): LeaseStore[] {
  const register = new VersionedRegister()
  const capabilities = { ...memoryCapabilities, clock: 'observed', fair: false } as const
  return [0, 1].map(() => createVersionedStore({ name: 'register', capabilities, backend: register.connect() }))
}

function quorums(): LeaseStore[] {
  const nodes = [memoryStore(), memoryStore(), memoryStore()]
  return [0, 1].map(() => quorumStore(nodes, { closeStores: false }))
}

it.each([
  ['a store of versioned records', versionedStores],
  ['a quorum', quorums],
])('30 keys that are waited for at once in %s print no warning, and close() ends every watch', async (_, make) => {
  const [one, two] = make()
  if (one === undefined || two === undefined) throw new Error('two processes')
  let watches = 0
  const counted: LeaseStore = {
    ...two,
    async *watch(key, options) {
      watches++
      try {
        yield* two.watch?.(key, options) as AsyncIterable<void>
      } finally {
        watches--
      }
    },
  }
  const [holder, waiter] = [createLeases({ store: one }), createLeases({ store: counted, closeStore: false })]
  const leases = await Promise.all(KEYS.map((key) => holder.acquire(key)))
  const waits = KEYS.map((key) => waiter.acquire(key, { waitMs: 60_000 }).catch((error: Error) => error))
  await waitUntil('all watches', () => watches === KEYS.length)
  await new Promise((resolve) => setImmediate(resolve)) // warnings are emitted in a later turn
  expect(warnings).toEqual([])
  await two.close()
  await waitUntil('the end of all watches', () => watches === 0)
  await waiter.close({ drainMs: 0 })
  await Promise.all(waits)
  await Promise.all(leases.map((lease) => lease.release()))
  await holder.close()
})
