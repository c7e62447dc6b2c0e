// Namespaces of one name but with different loaders must not return each other's values.
import { expect, it } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { VirtualClock } from '../../../src/testing/clock.js'
import { Gate, openCache } from '../helpers.js'

const loadForAdmins = (id: number) => ({ id, passwordHash: 'secret' })
const loadForPublic = (id: number) => ({ id })

it.each(['eventual', 'read-after-write', 'strong'] as const)(
  'with %s, each loader of a name caches its own value, and one invalidation removes both',
  async (consistency) => {
    const cache = openCache({ clock: new VirtualClock() })
    const admins = cache.namespace('users', { consistency, load: loadForAdmins })
    await admins.get(1)
    const profiles = cache.namespace('users', { consistency, load: loadForPublic })
    const readBoth = async () => [await profiles.get(1), await admins.get(1)]

    expect(await readBoth()).toEqual([{ id: 1 }, { id: 1, passwordHash: 'secret' }])
    expect(await readBoth()).toEqual([{ id: 1 }, { id: 1, passwordHash: 'secret' }])
    expect(profiles.stats.loads).toBe(1)
    const adminLoads = admins.stats.loads

    await profiles.invalidate(1)
    await readBoth()
    expect(profiles.stats.loads).toBe(2)
    expect(admins.stats.loads).toBe(adminLoads + 1)
  },
)

it('a read does not share the running load of another loader', async () => {
  const cache = openCache()
  const gate = new Gate()
  const admins = cache.namespace('users', { load: (id: number) => gate.wait().then(() => loadForAdmins(id)) })
  const adminRead = admins.get(1)
  await gate.reached

  const publicRead = cache.namespace('users', { load: loadForPublic }).get(1)
  gate.open()

  expect(await publicRead).toEqual({ id: 1 })
  expect(await adminRead).toEqual({ id: 1, passwordHash: 'secret' })
})

it('a loader that is created for each request shares its entries', async () => {
  const cache = openCache({ clock: new VirtualClock() })
  let loads = 0
  const handleRequest = () => cache.namespace('users', { load: () => ++loads }).get(1)

  await handleRequest()
  await handleRequest()

  expect(loads).toBe(1)
})

it('a release whose only loader has other source code keeps the entries of the previous release', async () => {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const oldRelease = openCache({ clock, store }).namespace('users', { load: loadForPublic })
  const newRelease = openCache({ clock, store }).namespace('users', { load: (key: number) => ({ id: key }) })
  await oldRelease.get(1)

  await newRelease.get(1)

  expect(newRelease.stats.loads).toBe(0)
})
