// A fenced transaction on two shards, after the balancer has moved a range of the application's collection.
import { expect, it, onTestFinished } from 'vitest'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { SOAK } from '../../../runner/soak.js'
import { MongodbServer } from '../../../servers/mongodb.js'
import { makeGrant } from '../harness.js'

it.runIf(SOAK)('after a move, admit in withTransaction commits the work once', async () => {
  const [router, first] = await MongodbServer.startSharded()
  const [second] = (await MongodbServer.startReplicaSet([{}], { name: 'second', args: ['--shardsvr'] })) as [
    MongodbServer,
  ]
  const client = router.client()
  onTestFinished(async () => {
    await client.close()
    await Promise.all([router, first, second].map((server) => server.stop()))
  })
  await router.adminCommand({ addShard: `second/${second.host}`, name: 'second' })
  await router.adminCommand({ enableSharding: 'test', primaryShard: 'config' })
  await router.adminCommand({ shardCollection: 'test.invoices', key: { tenant: 1 } })
  for (const tenant of [10, 20]) await router.adminCommand({ split: 'test.invoices', middle: { tenant } })
  const invoices = client.db().collection('invoices')
  const fence = mongodbFence(client.db())
  const grant = makeGrant('billing', 1)
  await fence.install()
  await invoices.insertOne({ tenant: 1 })
  const move = (tenant: number) =>
    router.adminCommand({ moveRange: 'test.invoices', min: { tenant }, toShard: 'second' })

  await move(20)
  let runs = 0
  const once = fence.transaction(grant, (session) => invoices.insertOne({ tenant: 1, run: ++runs }, { session }))
  await expect(once).rejects.toMatchObject({ codeName: 'StaleConfig' })
  expect([runs, await invoices.countDocuments({ run: 1 })]).toEqual([1, 0])

  await move(10)
  await client.withSession((session) =>
    session.withTransaction(async () => {
      await fence.admit(session, grant)
      await invoices.insertOne({ tenant: 1, by: 'admit' }, { session })
    }),
  )
  expect(await invoices.countDocuments({ by: 'admit' })).toBe(1)
})
