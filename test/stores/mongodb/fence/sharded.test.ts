// @module-tag soak/topologies
// After the balancer has moved a range of a sharded collection, the next transaction on it can fail with StaleConfig.
// `fence.transaction` never reruns its work, so the docs advise `fence.admit` inside the driver's `withTransaction`.
import { expect, it, onTestFinished } from 'vitest'
import { mongodbFence } from '../../../../src/stores/mongodb/index.js'
import { SOAK } from '../../../runner/soak.js'
import { MongodbServer } from '../../../servers/mongodb.js'
import { makeGrant } from '../harness.js'

it.runIf(SOAK)('after moveRange, fence.transaction rolls back, and admit in withTransaction commits once', async () => {
  const [router, firstShard] = await MongodbServer.startSharded()
  const [secondShard] = (await MongodbServer.startReplicaSet([{}], { name: 'second', args: ['--shardsvr'] })) as [
    MongodbServer,
  ]
  const client = router.client()
  onTestFinished(async () => {
    await client.close()
    await Promise.all([router, firstShard, secondShard].map((server) => server.stop()))
  })

  // Three ranges start on the first shard, `config`. The test writes only to the lowest, and moves the other two.
  await router.adminCommand({ addShard: `second/${secondShard.host}`, name: 'second' })
  await router.adminCommand({ enableSharding: 'test', primaryShard: 'config' })
  await router.adminCommand({ shardCollection: 'test.invoices', key: { tenant: 1 } })
  for (const tenant of [10, 20]) await router.adminCommand({ split: 'test.invoices', middle: { tenant } })

  const invoices = client.db().collection('invoices')
  const fence = mongodbFence(client.db())
  const grant = makeGrant('billing', 1)
  await fence.install()
  await invoices.insertOne({ tenant: 1 })
  const moveRangeToSecondShard = (tenant: number) =>
    router.adminCommand({ moveRange: 'test.invoices', min: { tenant }, toShard: 'second' })

  await moveRangeToSecondShard(20)
  let runs = 0
  const transaction = fence.transaction(grant, (session) => invoices.insertOne({ tenant: 1, run: ++runs }, { session }))
  await expect(transaction).rejects.toMatchObject({ codeName: 'StaleConfig' })
  expect(runs).toBe(1)
  expect(await invoices.countDocuments({ run: 1 })).toBe(0)

  await moveRangeToSecondShard(10)
  await client.withSession((session) =>
    session.withTransaction(async () => {
      await fence.admit(session, grant)
      await invoices.insertOne({ tenant: 1, by: 'admit' }, { session })
    }),
  )
  expect(await invoices.countDocuments({ by: 'admit' })).toBe(1)
})
