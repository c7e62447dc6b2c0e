// The promises of examples/nestjs.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { request } from 'node:http'
import { json } from 'node:stream/consumers'
import { type Application, eventually, type Process } from './application.js'

const LOGIN = { authorization: `Basic ${btoa('admin:secret')}` }

const raise = (process: Process, key: string, login: object = LOGIN) =>
  process.request('POST /prices/tea/raise', { cents: 10 }, { ...login, 'idempotency-key': key })

export async function checkNestjs(app: Application): Promise<void> {
  const both = await app.startTwo({ HISTORY_CRON: '*/2 * * * * *', ADMIN_PASSWORD: 'secret' })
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
  await checkPage(two)
  await checkIdempotency(one, two)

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

  await checkRequestInDeploy(await app.start({ ADMIN_PASSWORD: 'secret' }))
  await app.test()
}

async function checkIdempotency(one: Process, two: Process): Promise<void> {
  const raised = { status: 201, body: { cents: 410 } }
  assert.deepEqual(await raise(one, 'first'), raised)
  assert.deepEqual(await raise(two, 'first'), raised)
  assert.equal((await raise(two, 'first', {})).status, 401, 'the guard runs before a replay')
  assert.equal((await two.request('POST /prices/tea/raise', { cents: 10 }, LOGIN)).body.code, 'KEY_MISSING')
  await Promise.all([raise(one, 'second'), raise(two, 'third')])
  await eventually('both raises count', async () => (await one.request('GET /prices/tea')).body.cents === 430)
}

/** A request is under way while two signals arrive. It sends its body, and takes its lock, afterwards. */
async function checkRequestInDeploy(started: Process): Promise<void> {
  const headers = { ...LOGIN, 'idempotency-key': 'deploy', 'content-type': 'application/json', expect: '100-continue' }
  const slow = request(`${started.url}/prices/tea/raise`, { method: 'POST', headers, agent: false })
  await once(slow, 'continue')
  const first = started.stop()
  // A kept-alive connection that is busy when the server closes would go on answering.
  const probe = () => started.request('GET /', undefined, { connection: 'close' })
  await eventually('the server has stopped listening', () => probe().then(() => false, Boolean))
  const second = started.stop()
  const [[response]] = await Promise.all([once(slow.end('{"cents":10}'), 'response'), first, second])
  assert.deepEqual(await json(response), { cents: 440 })
}

/** One route serves the page's files, data and actions, and only after a login. */
async function checkPage({ url }: Process): Promise<void> {
  const ask = (query: string, method = 'GET', password = 'secret') =>
    fetch(`${url}/admin/leases${query}`, {
      method,
      headers: { authorization: `Basic ${btoa(`admin:${password}`)}`, 'x-holdfast-action': 'stop' },
    })
  assert.equal((await ask('?data=list', 'GET', 'wrong')).status, 401)
  assert.match(await (await ask('')).text(), /<title>Holdfast<\/title>/)
  assert.match((await ask('?file=script')).headers.get('content-type') ?? '', /^text\/javascript/)
  await eventually('the page shows the job', async () =>
    (await (await ask('?data=list')).text()).includes('"key":"price-history","kind":"schedule"'),
  )
  assert.deepEqual(await (await ask('?key=unused&token=1', 'POST')).json(), { isDone: false })
}
