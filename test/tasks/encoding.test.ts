// @module-tag servers
// Tasks store error messages in their records. If the encoding of a Postgres database cannot represent a character of
// a message, the record must still be written. WIN1252 has "ë", but not "→".
import { expect, it } from 'vitest'
import { createLeases, scheduleEach } from '../../src/index.js'
import { waitUntil } from '../servers/waiting.js'
import { PostgresFixture } from '../stores/postgres/harness.js'

const fixture = PostgresFixture.forSuite()

it.each([
  ['WIN1252', '1 ? 2'],
  ['UTF8', '1 → 2'],
])('in a %s database, tasks store the error "1 → 2" as "%s" and keep running', async (encoding, storedText) => {
  await fixture.server.sql(`create database "${encoding}" encoding '${encoding}' template template0 locale 'C'`)
  const store = fixture.createStore({}, fixture.createPool({}, fixture.server.url.replace(/postgres$/, encoding)))
  await store.install()
  await using leases = createLeases({ store, holder: 'Zoë', closeStore: false })

  const fail = () => Promise.reject(new Error('1 → 2'))
  leases.schedule('job', 20, fail)
  leases.elect('leader', fail)
  leases.partition('orders', { count: 1 }, fail)
  // The empty pattern is invalid, so the schedule set stores a problem that quotes the id.
  scheduleEach(leases, 'set', { list: () => [{ id: '1 → 2', cron: '' }] }, () => {})

  for (const key of ['job#last', 'leader#terms', 'orders#terms', 'set#health'])
    await waitUntil(key, async () => JSON.stringify(await store.inspect(key)).includes(storedText))

  // Only errors are converted to ASCII, so the holder keeps its "ë".
  const earlierRun = await waitUntil('a second run', async () => (await leases.inspect('job')).scheduleDetails?.runs[1])
  expect(earlierRun.holder).toBe('Zoë')
})
