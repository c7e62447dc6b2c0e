// The errors on useless connections name the client option that helps.
import { expect, it } from 'vitest'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { ServerProxy } from '../../../servers/address.js'
import { readDocumentedOptions } from '../../page-options.js'
import { acquireOrThrow, failCommand, makeAcquireRequest, mongodbFixtureForSuite } from '../harness.js'

const h = mongodbFixtureForSuite()

async function errorInSilence(options: object): Promise<string> {
  const address = await ServerProxy.start(h.server)
  h.defer(() => address.stop())
  const db = h.connect(options, `mongodb://127.0.0.1:${address.port}/test?directConnection=true`)
  h.defer(() => address.closeHalfOpen())
  await db.command({ ping: 1 })
  address.silence()
  return mongodbStore(db)
    .inspect('k', { timeoutMs: 200 })
    .then(String, ({ message }) => message)
}

it("a timeout names the options for the store's own client, unless the client has them", async () => {
  expect(await errorInSilence({})).toMatch(
    /give the store its own client, with connectTimeoutMS: 5000 and heartbeatFrequencyMS: 2000. Keep these options off/,
  )
  expect(await errorInSilence(readDocumentedOptions('mongodb', 'connect'))).toMatch(/did not respond.*is running$/)
})

it.each([
  [100, 'check that a majority of the members is running'],
  [0, 'check that a majority of the members is running'],
  [2, 'no free connection'],
])('on a frozen server, calls that queue in a pool of %i time out with "%s"', async (maxPoolSize, text) => {
  const db = h.connect({ maxPoolSize })
  await db.command({ ping: 1 })
  const store = mongodbStore(db)
  await h.server.freeze()
  // The driver opens two connections at a time, so the other calls queue.
  const errors = await Promise.all(
    Array.from({ length: 6 }, () => store.inspect('k', { timeoutMs: 200 }).catch(String)),
  )
  h.server.thaw()
  expect(errors[0]).toContain(text)
})

it('a write to a former primary names directConnection', async () => {
  const store = mongodbStore(h.connect({ appName: 'demoted' }))
  await acquireOrThrow(store, makeAcquireRequest('first'))
  const data = { failCommands: ['findAndModify', 'insert', 'update'], errorCode: 10_107, appName: 'demoted' }
  h.defer(await failCommand(h.server, 'alwaysOn', data))
  await expect(store.acquire(makeAcquireRequest('second'))).rejects.toMatchObject({
    permanent: false,
    message: expect.stringContaining('remove directConnection=true'),
  })
})
