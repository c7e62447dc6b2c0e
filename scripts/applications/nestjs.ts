// Checks examples/nestjs with two processes: its cache, scheduled job, web UI, idempotent routes and graceful shutdown.
// Everything that depends on the HTTP platform is checked on both Express and Fastify.
import assert from 'node:assert/strict'
import { createLeases } from '../../src/index.js'
import { postgresStore } from '../../src/stores/postgres/index.js'
import { type Application, eventually, type Process } from './application.js'
import { checkShutdown } from './shutdown.js'

const ADMIN_AUTH = { authorization: `Basic ${btoa('admin:secret')}` }

/**
 * Records every run of the job. The primary key of `price_history` would hide a duplicate run, but this trigger also
 * fires for an insert that is then skipped. There is only one product, so each run adds one row to `starts`.
 */
const RECORD_STARTS = `
  create table starts (night timestamptz);
  create function record_start() returns trigger language plpgsql as
    'begin insert into starts values (new.night); return new; end';
  create trigger record_start before insert on price_history for each row execute function record_start()`

const raisePrice = (process: Process, key: string, authHeaders: object = ADMIN_AUTH) =>
  process.request('POST /prices/tea/raise', { cents: 10 }, { ...authHeaders, 'idempotency-key': key })

export async function checkNestjs(app: Application): Promise<void> {
  const processes = await app.startTwo({ HISTORY_CRON: '*/2 * * * * *', ADMIN_PASSWORD: 'secret' })
  const [first, second] = processes
  await app.pool.query(RECORD_STARTS)

  // The second process caches each price, so it only sees the next one if the invalidation reaches it.
  for (const cents of [350, 400]) {
    assert.equal((await first.request('PUT /prices/tea', { cents })).status, 200)
    await eventually('the other process has the price', async () => {
      return (await second.request('GET /prices/tea')).body.cents === cents
    })
  }

  const countNights = () => app.count('select distinct night from price_history')
  await eventually('the job has run twice', async () => (await countNights()) >= 2)
  assert.equal(await app.count("select from holdfast.holdfast_fence where resource = 'price-history'"), 1)

  await checkRepeatedRun(app)
  await checkWebUi(second)
  await checkIdempotency(first, second, 'express')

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
    nightsBefore = await countNights()
    stopping = processes.map((started) => started.stop())
    await Promise.race(stopping)
  } finally {
    blocker.release(true)
  }
  await Promise.all(stopping)
  assert.equal(await countNights(), nightsBefore + 1)
  assert.equal(
    await app.count('select from starts'),
    (await countNights()) + 1,
    'only the requested time may run twice',
  )

  const write = { path: '/prices/tea/raise', ...ADMIN_AUTH, body: { cents: 10 } }
  await checkShutdown(await app.start({ ADMIN_PASSWORD: 'secret' }), { read: '/prices/tea', write })

  switchToFastify(app)
  const [third, fourth] = await app.startTwo({ ADMIN_PASSWORD: 'secret' })
  await checkWebUi(fourth)
  await checkIdempotency(third, fourth, 'fastify')
  await fourth.stop()
  await checkShutdown(third, { read: '/prices/tea', write })

  await app.test()
}

/** Makes the change that the example's README describes, in the compiled `main.ts`. */
function switchToFastify(app: Application): void {
  const onExpress = app.read('dist/main.js')
  const adapter = "new (require('@nestjs/platform-fastify').FastifyAdapter)()"
  const onFastify = onExpress.replace('.AppModule)', `.AppModule, ${adapter})`)
  assert.notEqual(onFastify, onExpress)
  app.write('dist/main.js', onFastify)
}

/** Repeats a run that has already committed, as can happen after a restart. That night must still have one row. */
async function checkRepeatedRun({ pool }: Application): Promise<void> {
  const { night } = (await pool.query('select min(night) as night from price_history')).rows[0]
  const countRowsIn = async (table: string): Promise<number> =>
    (await pool.query(`select from ${table} where night = $1`, [night])).rows.length

  const leases = createLeases({ store: postgresStore(pool, { schema: 'holdfast' }) })
  await leases.runNow('price-history', { scheduledFor: night }).finally(() => leases.close())

  await eventually('the night has run again', async () => (await countRowsIn('starts')) >= 2)
  assert.equal(await countRowsIn('price_history'), 1, 'a repeated run wrote its rows twice')
}

async function checkIdempotency(first: Process, second: Process, key: string): Promise<void> {
  await first.request('PUT /prices/tea', { cents: 400 })
  const raised = { status: 201, body: { cents: 410 } }
  assert.deepEqual(await raisePrice(first, key), raised)
  assert.deepEqual(await raisePrice(second, key), raised)

  assert.equal((await raisePrice(second, key, {})).status, 401, 'the guard runs before a replay')
  assert.equal((await second.request('POST /prices/tea/raise', { cents: 10 }, ADMIN_AUTH)).body.code, 'KEY_MISSING')

  await Promise.all([raisePrice(first, `${key}-2`), raisePrice(second, `${key}-3`)])
  await eventually('both raises count', async () => (await first.request('GET /prices/tea')).body.cents === 430)

  const pay = (process: Process) =>
    process.request('POST /payments', { cents: 100 }, { ...ADMIN_AUTH, 'idempotency-key': key })
  const [payment, retry] = await Promise.all([pay(first), pay(second)])
  assert.equal(payment.status, 201)
  assert.deepEqual(retry, payment)
}

/** One route serves the web UI's files, data and actions, and requires authentication. */
async function checkWebUi({ url }: Process): Promise<void> {
  const requestUi = (query: string, method = 'GET', password = 'secret') =>
    fetch(`${url}/admin/leases${query}`, {
      method,
      headers: { authorization: `Basic ${btoa(`admin:${password}`)}`, 'x-holdfast-action': 'stop' },
    })

  assert.equal((await requestUi('?data=list', 'GET', 'wrong')).status, 401)
  assert.match(await (await requestUi('')).text(), /<title>Holdfast<\/title>/)
  assert.match((await requestUi('?file=script')).headers.get('content-type') ?? '', /^text\/javascript/)
  await eventually('the page shows the job', async () =>
    (await (await requestUi('?data=list')).text()).includes('"key":"price-history","kind":"schedule"'),
  )
  assert.deepEqual(await (await requestUi('?key=unused&token=1', 'POST')).json(), { isDone: false })
}
