// An API server that refuses an account: for some seconds after its start, or because a right is missing. In virtual
// time.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { captureWarningsWithCode } from '../../../core/expected-warnings.js'
import { createVirtualApi } from '../virtual-api.js'

/** Clients of one API server, in as many processes. */
function world() {
  const { clock, api, refuse } = createVirtualApi()
  let clients = 0
  const open = () => {
    const random = seededRandom(++clients)
    return createLeases({ store: kubernetesStore(api, { namespace: 'default', clock, random }), clock, random })
  }
  return { clock, refuse, open }
}

const reasonFor = (code: number): unknown =>
  expect.stringContaining(code === 401 ? 'rejected the credentials' : 'permission to get leases')

it.each([401, 403])('a wait that begins while a server that has just started answers %i goes on', async (code) => {
  const warnings = captureWarningsWithCode('HOLDFAST_STORE_FAILING')
  const { clock, refuse, open } = world()
  refuse.code = code
  const waiting = open().acquire('k', { waitMs: Number.POSITIVE_INFINITY })
  await clock.advance(10_000)
  refuse.code = undefined
  expect(await clock.advanceUntil(waiting)).toMatchObject({ held: true })
  expect(warnings).toEqual([reasonFor(code)])
})

it.each([401, 403])('a wait during which a server restarts, and answers %i, goes on', async (code) => {
  const warnings = captureWarningsWithCode('HOLDFAST_STORE_FAILING', 'HOLDFAST_STORE_RECOVERED')
  const { clock, refuse, open } = world()
  const held = await clock.advanceUntil(open().acquire('k', { ttlMs: 60_000 }))
  const waiting = open().acquire('k', { waitMs: Number.POSITIVE_INFINITY })
  for (let restart = 0; restart < 3; restart++) {
    await clock.advance(20_000)
    refuse.code = code
    await clock.advance(10_000)
    refuse.code = undefined
  }
  await clock.advanceUntil(held.release())
  expect(await clock.advanceUntil(waiting)).toMatchObject({ held: true })
  expect(warnings).toEqual([reasonFor(code), expect.stringContaining('works again'), reasonFor(code)])
})

it.each(['get', 'create', 'update'] as const)(
  'without the right to %s a wait ends within 20 s, and the next at once',
  async (verb) => {
    const warnings = captureWarningsWithCode('HOLDFAST_STORE_FAILING')
    const { clock, refuse, open } = world()
    Object.assign(refuse, { code: 403, verb })
    const client = open()
    const refused = {
      code: 'STORE_ERROR',
      permanent: true,
      message: expect.stringContaining(`permission to ${verb} leases`),
    }
    const first = client.acquire('k', { waitMs: Number.POSITIVE_INFINITY }).catch((error) => error)
    expect(await clock.advanceUntil(first, 20_000)).toMatchObject(refused)
    const next = client.acquire('k', { waitMs: Number.POSITIVE_INFINITY }).catch((error) => error)
    expect(await clock.advanceUntil(next, 2_000)).toMatchObject(refused)
    expect(warnings).toEqual([refused.message])
  },
)

it('a single attempt reports the refusal at once', async () => {
  const { clock, refuse, open } = world()
  refuse.code = 403
  const asking = open()
    .acquire('k', { waitMs: 0 })
    .catch((error) => error)
  expect(await clock.advanceUntil(asking, 100)).toMatchObject({
    message: expect.stringContaining('permission to get leases'),
  })
})
