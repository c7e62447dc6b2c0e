// The errors on useless connections name the client option that helps.
import { expect, it } from 'vitest'
import { mongodbStore } from '../../../../src/stores/mongodb/index.js'
import { Address } from '../../../servers/address.js'
import { optionsOnPage } from '../../page-options.js'
import { asking, failCommand, granted, useMongodb } from '../harness.js'

const h = useMongodb()

async function errorInSilence(options: object): Promise<string> {
  const address = await Address.of(h.server)
  h.defer(() => address.stop())
  const db = h.connect(options, `mongodb://127.0.0.1:${address.port}/test?directConnection=true`)
  h.defer(() => address.closeSilent())
  await db.command({ ping: 1 })
  address.silence()
  return mongodbStore(db)
    .inspect('k', { timeoutMs: 200 })
    .then(String, ({ message }) => message)
}

it('a timeout names the options that replace silent connections, unless the client has them', async () => {
  expect(await errorInSilence({})).toContain('set connectTimeoutMS: 5000 and heartbeatFrequencyMS: 2000')
  expect(await errorInSilence(optionsOnPage('mongodb', 'createConnection'))).toMatch(/did not respond.*is running$/)
})

it('a write to a former primary names directConnection', async () => {
  const store = mongodbStore(h.connect({ appName: 'demoted' }))
  await granted(store, asking('first'))
  const data = { failCommands: ['findAndModify', 'insert', 'update'], errorCode: 10_107, appName: 'demoted' }
  h.defer(await failCommand(h.server, 'alwaysOn', data))
  await expect(store.acquire(asking('second'))).rejects.toMatchObject({
    permanent: false,
    message: expect.stringContaining('remove directConnection=true'),
  })
})
