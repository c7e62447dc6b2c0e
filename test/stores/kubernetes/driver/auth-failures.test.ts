// @module-tag unit
// An API server responds with 401 or 403 for some seconds after it starts, and also when a permission is missing. A
// waiting acquire must outlast the first case, and fail in the second. The tests run in virtual time.
import { expect, it } from 'vitest'
import { createLeases } from '../../../../src/index.js'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { seededRandom } from '../../../../src/testing/index.js'
import { captureWarningsWithCode } from '../../../core/expected-warnings.js'
import { createVirtualApi } from '../virtual-api.js'

/** Shorter than the 15 s for which the store treats 401 and 403 as temporary. */
const SERVER_STARTUP_MS = 10_000

/** The clients share one API server. Each has its own store, as in a separate process. */
function setUp() {
  const { clock, api, forcedError } = createVirtualApi()
  let clientCount = 0
  const createClient = () => {
    const random = seededRandom(++clientCount)
    return createLeases({ store: kubernetesStore(api, { namespace: 'default', clock, random }), clock, random })
  }
  return { clock, forcedError, createClient }
}

const failureWarning = (code: number): unknown =>
  expect.stringContaining(code === 401 ? 'rejected the credentials' : 'permission to get leases')

it.each([401, 403])('an acquire keeps waiting while a starting API server responds with %i', async (code) => {
  const warnings = captureWarningsWithCode('HOLDFAST_STORE_FAILING')
  const { clock, forcedError, createClient } = setUp()

  forcedError.code = code
  const waiting = createClient().acquire('k', { waitMs: Number.POSITIVE_INFINITY })
  await clock.advance(SERVER_STARTUP_MS)
  forcedError.code = undefined

  expect(await clock.advanceUntil(waiting)).toMatchObject({ held: true })
  expect(warnings).toEqual([failureWarning(code)])
})

it.each([401, 403])('an acquire keeps waiting through three restarts that each cause a period of %i', async (code) => {
  const warnings = captureWarningsWithCode('HOLDFAST_STORE_FAILING', 'HOLDFAST_STORE_RECOVERED')
  const { clock, forcedError, createClient } = setUp()
  const heldLease = await clock.advanceUntil(createClient().acquire('k', { ttlMs: 60_000 }))
  const waiting = createClient().acquire('k', { waitMs: Number.POSITIVE_INFINITY })

  for (let restart = 0; restart < 3; restart++) {
    await clock.advance(20_000)
    forcedError.code = code
    await clock.advance(SERVER_STARTUP_MS)
    forcedError.code = undefined
  }
  await clock.advanceUntil(heldLease.release())

  expect(await clock.advanceUntil(waiting)).toMatchObject({ held: true })
  expect(warnings).toEqual([failureWarning(code), expect.stringContaining('works again'), failureWarning(code)])
})

it.each(['get', 'create', 'update'] as const)(
  'without the permission to %s, an unlimited wait fails within 20 s, and the next one within 2 s',
  async (verb) => {
    const warnings = captureWarningsWithCode('HOLDFAST_STORE_FAILING')
    const { clock, forcedError, createClient } = setUp()
    Object.assign(forcedError, { code: 403, verb })
    const client = createClient()
    const expectedError = {
      code: 'STORE_ERROR',
      permanent: true,
      message: expect.stringContaining(`permission to ${verb} leases`),
    }

    const firstWait = client.acquire('k', { waitMs: Number.POSITIVE_INFINITY }).catch((error) => error)
    expect(await clock.advanceUntil(firstWait, 20_000)).toMatchObject(expectedError)

    const secondWait = client.acquire('k', { waitMs: Number.POSITIVE_INFINITY }).catch((error) => error)
    expect(await clock.advanceUntil(secondWait, 2_000)).toMatchObject(expectedError)
    expect(warnings).toEqual([expectedError.message])
  },
)

it('an acquire that does not wait reports a 403 immediately', async () => {
  const { clock, forcedError, createClient } = setUp()
  forcedError.code = 403

  const attempt = createClient()
    .acquire('k', { waitMs: 0 })
    .catch((error) => error)

  expect(await clock.advanceUntil(attempt, 100)).toMatchObject({
    message: expect.stringContaining('permission to get leases'),
  })
})
