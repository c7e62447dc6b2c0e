// How Lease objects are read: claims in the holder's identity, and objects that Holdfast did not write.
import { expect, it } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { parseLease, parseLeaseKey } from '../../../../src/stores/kubernetes/leases/lease.js'
import { createVirtualApi } from '../virtual-api.js'

it.each(['a_b', '100%', '%5F_%25'])('another process reads the claim %s and its holder unchanged', async (claim) => {
  const { clock, api } = createVirtualApi()
  const open = () => kubernetesStore(api, { namespace: 'default', clock })
  await clock.advanceUntil(open().acquire({ key: 'k', claim, holder: 'pod_1', ttlMs: 60_000 }))
  expect(await clock.advanceUntil(open().inspect('k'))).toMatchObject({ claim, holder: 'pod_1' })
})

it('a Lease without a creationTimestamp is refused, because its token is unknown', () => {
  expect(() => parseLease('k', { metadata: { name: 'k' } })).toThrow('has no creationTimestamp')
})

it.each([
  ['jobs', { 'holdfast/record': '{}' }, 'jobs'],
  ['jobs', {}, undefined],
  ['holdfast-jobs', { 'holdfast/record': '{}' }, undefined],
])('listings give the Lease %s with the annotations %j the key %s', (name, annotations, key) => {
  expect(parseLeaseKey({ metadata: { name, annotations } })).toBe(key)
})
