// The promises of examples/nestjs.
import assert from 'node:assert/strict'
import { type Application, eventually } from './application.js'

export async function checkNestjs(app: Application): Promise<void> {
  const both = await app.startTwo({ HISTORY_CRON: '*/2 * * * * *' })
  const [one, two] = both

  // The second process caches each price, and hears of the next.
  for (const cents of [350, 400]) {
    assert.equal((await one.request('PUT /prices/tea', { cents })).status, 200)
    await eventually('the other process has the price', async () => {
      return (await two.request('GET /prices/tea')).body.cents === cents
    })
  }

  const nights = () => app.count('select distinct night from price_history')
  await eventually('the job has run twice', async () => (await nights()) >= 2)
  assert.equal(await app.count("select from holdfast.holdfast_fence where resource = 'price-history'"), 1)

  // The shutdown begins while the job waits for its fence. Its write after that wait needs TypeORM's connection.
  const blocker = await app.pool.connect()
  let nightsBefore: number
  let stopping: Promise<void>[]
  try {
    await blocker.query('begin; lock table holdfast.holdfast_fence')
    await eventually('the job waits', () =>
      app.count("select from pg_locks where not granted and relation = 'holdfast.holdfast_fence'::regclass"),
    )
    nightsBefore = await nights()
    stopping = both.map((started) => started.stop())
    await Promise.race(stopping)
  } finally {
    blocker.release(true)
  }
  await Promise.all(stopping)
  assert.equal(await nights(), nightsBefore + 1)
  assert.equal(await app.count('select from price_history'), await nights(), 'a scheduled time ran twice')

  await app.test()
}
