// The promises of examples/nestjs.
import assert from 'node:assert/strict'
import { createLeases } from '../../src/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { type Application, eventually, type Process } from './application.js'
import { checkShutdown } from './shutdown.js'

const LOGIN = { authorization: `Basic ${btoa('admin:secret')}` }

/** The job's primary key hides a double run. This trigger also sees an insert that is skipped. There is one product. */
const RECORD_STARTS = `
  create table starts (night timestamptz);
  create function record_start() returns trigger language plpgsql as
    'begin insert into starts values (new.night); return new; end';
  create trigger record_start before insert on price_history for each row execute function record_start()`

const raise = (process: Process, key: string, login: object = LOGIN) =>
  process.request('POST /prices/tea/raise', { cents: 10 }, { ...login, 'idempotency-key': key })

export async function checkNestjs(app: Application): Promise<void> {
  const both = await app.startTwo({ HISTORY_CRON: '*/2 * * * * *', ADMIN_PASSWORD: 'secret' })
  const [one, two] = both
  await app.pool.query(RECORD_STARTS)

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
  await checkRepeat(app)
  await checkPage(two)
  await checkIdempotency(one, two)

  // The shutdown begins while the job waits for its fence. Its write after that wait needs TypeORM's connection,
  // which the example closes in onModuleDestroy.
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
  assert.equal(await app.count('select from starts'), (await nights()) + 1, 'only the requested time may run twice')

  const write = { path: '/prices/tea/raise', ...LOGIN, body: { cents: 10 } }
  await checkShutdown(await app.start({ ADMIN_PASSWORD: 'secret' }), { read: '/prices/tea', write })
  await app.test()
}

/** A night that has committed runs again, as after a restart, and keeps its one row. */
async function checkRepeat({ pool }: Application): Promise<void> {
  const { night } = (await pool.query('select min(night) as night from price_history')).rows[0]
  const rowsIn = async (table: string): Promise<number> =>
    (await pool.query(`select from ${table} where night = $1`, [night])).rows.length
  const leases = createLeases({ store: postgresStore(pool, { schema: 'holdfast' }) })
  await leases.runNow('price-history', { scheduledFor: night }).finally(() => leases.close())
  await eventually('the night has run again', async () => (await rowsIn('starts')) >= 2)
  assert.equal(await rowsIn('price_history'), 1, 'a repeated run wrote its rows twice')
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
