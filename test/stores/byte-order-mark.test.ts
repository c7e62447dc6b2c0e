// The MySQL and NATS stores decode keys and holders themselves. They must keep a leading byte order mark (U+FEFF),
// which TextDecoder drops by default.
import { expect, it, onTestFinished } from 'vitest'
import { openStoreUrl } from '../../src/cli/stores/index.js'
import { createLeases } from '../../src/index.js'
import { MysqlServer } from '../servers/mysql.js'
import { NatsServer } from '../servers/nats.js'

it.each([
  ['mysql://root@', '/test', () => MysqlServer.start()],
  ['nats://', '', () => NatsServer.start()],
])('the %s store keeps the leading byte order mark of a listed key and holder', async (scheme, path, startServer) => {
  const server = await startServer()
  onTestFinished(() => server.stop())
  const { store } = await openStoreUrl(`${scheme}127.0.0.1:${server.port}${path}`)
  onTestFinished(() => store.close())
  const leases = createLeases({ store, holder: '\ufeffme' })

  const listed: string[][] = []
  await leases.hold('\ufeffkey', { waitMs: 30_000 }, async () => {
    for await (const { key, holder } of store.list({})) listed.push([key, holder])
  })
  await leases.close()

  expect(listed).toEqual([['\ufeffkey', '\ufeffme']])
})
