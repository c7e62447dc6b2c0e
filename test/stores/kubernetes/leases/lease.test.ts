// @module-tag unit
// How Lease objects are read: claims in the holder's identity, and objects that Holdfast did not write.
import { expect, it } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { parseLease, parseLeaseKey } from '../../../../src/stores/kubernetes/leases/lease.js'
import { createVirtualApi } from '../virtual-api.js'

// In `holderIdentity`, `_` separates the holder from the claim, and `%` escapes it.
it.each(['a_b', '100%', '%5F_%25'])('another process reads the claim %s and its holder unchanged', async (claim) => {
  const { clock, api } = createVirtualApi()
  const createStore = () => kubernetesStore(api, { namespace: 'default', clock })

  await clock.advanceUntil(createStore().acquire({ key: 'k', claim, holder: 'pod_1', ttlMs: 60_000 }))

  expect(await clock.advanceUntil(createStore().inspect('k'))).toMatchObject({ claim, holder: 'pod_1' })
})

it('a Lease without a creationTimestamp is rejected, because its token is unknown', () => {
  expect(() => parseLease('k', { metadata: { name: 'k' } })).toThrow('has no creationTimestamp')
})

it.each([
  ['jobs', { 'holdfast/record': '{}' }, 'jobs'],
  ['jobs', {}, undefined], // Holdfast has never written this Lease.
  ['holdfast-jobs', { 'holdfast/record': '{}' }, undefined], // The prefix is reserved, and no key maps to this name.
])('in a listing, the Lease %s with the annotations %j has the key %s', (name, annotations, key) => {
  expect(parseLeaseKey({ metadata: { name, annotations } })).toBe(key)
})
