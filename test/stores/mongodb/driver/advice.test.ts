// If a connection is half-open, frozen or leads to a former primary, the store's error says what to check or change.
import { expect, it } from 'vitest'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { ServerProxy } from '../../../servers/address.js'
import { readDocumentedOptions } from '../../page-options.js'
import { acquireOrThrow, failCommand, makeAcquireRequest, mongodbFixtureForSuite } from '../harness.js'

const NOT_WRITABLE_PRIMARY = 10_107

const fixture = mongodbFixtureForSuite()

/** Makes the connection of a new client half-open, and returns the error message of a call that times out on it. */
async function provokeHalfOpenError(clientOptions: object): Promise<string> {
  const proxy = await ServerProxy.start(fixture.server)
  fixture.defer(() => proxy.stop())
  const db = fixture.connect(clientOptions, `mongodb://127.0.0.1:${proxy.port}/test?directConnection=true`)
  fixture.defer(() => proxy.closeHalfOpen())
  await db.command({ ping: 1 })

  proxy.silence()
  return mongodbStore(db)
    .inspect('k', { timeoutMs: 200 })
    .then(String, ({ message }) => message)
}

it('a timeout on a half-open connection recommends client options, unless the client already has them', async () => {
  expect(await provokeHalfOpenError({})).toMatch(
    /give the store its own client, with connectTimeoutMS: 5000 and heartbeatFrequencyMS: 2000. Keep these options off/,
  )

  // The `$` shows that the message ends before the recommendation.
  const documentedOptions = readDocumentedOptions('mongodb', 'connect')
  expect(await provokeHalfOpenError(documentedOptions)).toMatch(/did not respond.*is running$/)
})

it.each([
  [100, 'check that a majority of the members is running'],
  [0, 'check that a majority of the members is running'], // 0 means no limit
  [2, 'no free connection'],
])('on a frozen server, queued calls with maxPoolSize %i time out with "%s"', async (maxPoolSize, advice) => {
  const db = fixture.connect({ maxPoolSize })
  await db.command({ ping: 1 })
  const store = mongodbStore(db)

  await fixture.server.freeze()
  // The driver opens two connections at a time, so the other calls queue even if the pool is not full.
  const errors = await Promise.all(
    Array.from({ length: 6 }, () => store.inspect('k', { timeoutMs: 200 }).catch(String)),
  )
  fixture.server.thaw()

  expect(errors[0]).toContain(advice)
})

it('a write to a former primary fails with a transient error that advises removing directConnection', async () => {
  const store = mongodbStore(fixture.connect({ appName: 'demoted' }))
  await acquireOrThrow(store, makeAcquireRequest('first'))

  const fault = {
    failCommands: ['findAndModify', 'insert', 'update'],
    errorCode: NOT_WRITABLE_PRIMARY,
    appName: 'demoted',
  }
  fixture.defer(await failCommand(fixture.server, 'alwaysOn', fault))

  await expect(store.acquire(makeAcquireRequest('second'))).rejects.toMatchObject({
    permanent: false,
    message: expect.stringContaining('remove directConnection=true'),
  })
})
