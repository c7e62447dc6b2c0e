// The records of tasks quote errors, whose characters a Postgres database may be unable to store.
import { expect, it } from 'vitest'
import { createLeases, scheduleEach } from '../../src/index.js'
import { waitUntil } from '../servers/waiting.js'
import { PostgresFixture } from '../stores/postgres/harness.js'

const bench = PostgresFixture.forSuite()

it.each([
  ['WIN1252', '1 ? 2'],
  ['UTF8', '1 → 2'],
])('in a %s database, tasks store the text "%s" and keep running', async (encoding, stored) => {
  await bench.server.sql(`create database "${encoding}" encoding '${encoding}' template template0 locale 'C'`)
  const store = bench.createStore({}, bench.createPool({}, bench.server.url.replace(/postgres$/, encoding)))
  await store.install()
  await using leases = createLeases({ store, holder: 'Zoë', closeStore: false, onEvent() {} })
  const fail = () => Promise.reject(new Error('1 → 2'))
  leases.schedule('job', 20, fail)
  leases.elect('leader', fail)
  leases.partition('orders', { count: 1 }, fail)
  scheduleEach(leases, 'set', { list: () => [{ id: '1 → 2', cron: '' }] }, () => {})

  for (const key of ['job#last', 'leader#terms', 'orders#terms', 'set#health'])
    await waitUntil(key, async () => JSON.stringify(await store.inspect(key)).includes(stored))
  const earlier = await waitUntil('a second run', async () => (await leases.inspect('job')).scheduleDetails?.runs[1])
  expect(earlier.holder).toBe('Zoë')
})
