// The promises of examples/fastify.
import assert from 'node:assert/strict'
import { type Application, eventually, type Process } from './application.js'

const account = { authorization: 'Bearer secret-1' }

const pay = (at: Process, key: string, cents = 350) =>
  at.request('POST /payments', { cents }, { ...account, 'idempotency-key': key })

const leads = ({ output }: Process) => output.includes('this process settles the payments')

export async function checkFastify(app: Application): Promise<void> {
  const both = await app.startTwo()
  const leader = await eventually('a leader', () => both.find(leads))
  const other = both[0] === leader ? both[1] : both[0]

  const paid = await pay(leader, 'order-1')
  assert.equal(paid.status, 201)
  assert.deepEqual(await pay(other, 'order-1'), paid)
  assert.equal((await pay(other, 'order-1', 999)).status, 422)
  const withoutLogin = await other.request('POST /payments', { cents: 350 }, { 'idempotency-key': 'order-1' })
  assert.equal(withoutLogin.status, 401)
  assert.equal(await app.count('select from payments'), 1)

  const read = async (id: unknown) => (await other.request(`GET /payments/${id}`, undefined, account)).body
  await eventually('the leader has settled the payment', async () => (await read(paid.body.id)).settled)
  await app.pool.query('update payments set cents = 300')
  await eventually('the cache has followed the database', async () => (await read(paid.body.id)).cents === 300)

  assert.ok(!leads(other), 'both processes have led')
  await leader.stop()
  const next = await pay(other, 'order-2')
  await eventually('the next leader has settled the payment', async () => (await read(next.body.id)).settled)
  await other.stop()
}
