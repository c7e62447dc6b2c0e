import { Readable } from 'node:stream'
import { describe, expect, it, vi } from 'vitest'
import { MemoryCacheStore } from '../../../src/cache/backend/memory-store.js'
import type { RowChange } from '../../../src/cache/follow/types.js'
import { type ChangedRow, type ChangeMessage, createCache } from '../../../src/cache/index.js'
import { MemoryBudget } from '../../../src/cache/local/memory-budget.js'
import { sleep } from '../../../src/core/sleep.js'
import { VirtualClock } from '../../../src/testing/index.js'
import { captureWarnings } from '../../core/capture-warnings.js'
import { Gate, openCache, range, Table, versionOf } from '../helpers.js'
import { createChangeSource } from './fake-change-source.js'

async function* streamOf(...messages: ChangeMessage[]) {
  yield* messages
}

async function setup() {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const cache = openCache({ clock, store })
  const table = new Table()
  const users = cache.namespace('users', { load: table.load })
  await users.get(1)
  return { clock, store, cache, table, users, handlers: { users: (row: ChangedRow) => users.invalidate(row.id) } }
}

const CHANGE = { table: 'users', row: { id: 1 }, position: '17' }
const canal = (type: string, data: string, old = 'null') =>
  `{"data":${data},"database":"shop","es":1767225600000,"id":9,"isDdl":${data === 'null'},
  "mysqlType":{"id":"bigint(20)","org":"int(11)"},"old":${old},"pkNames":["id"],"sql":"",
  "sqlType":{"id":-5,"org":4},"table":"users","ts":1767225600798,"type":"${type}"}`
const debezium = (op: string, before = 'null', after = 'null', place = '"connector":"mysql","db":"shop"') =>
  `{"before":${before},"after":${after},"source":{${place},"name":"main","snapshot":"false","table":"users"},
  "op":"${op}","ts_ms":1767225600798,"ts_ns":1767225600798123456,"transaction":null}`

describe('following an iterable', () => {
  it.each<[string, ChangeMessage, string]>([
    ['a Canal insert of two rows', canal('INSERT', '[{"id":"1","org":"7"},{"id":"2","org":"7"}]'), '1/7 2/7'],
    ['a Canal update', canal('UPDATE', '[{"id":"1","org":"8"}]', '[{"org":"7"}]'), '1/7 1/8'],
    ['a parsed Canal delete', JSON.parse(canal('DELETE', '[{"id":"1","org":"8"}]')), '1/8'],
    ['a Canal schema change', canal('ALTER', 'null'), ''],
    ['a Debezium update as bytes', Buffer.from(debezium('u', '{"id":1,"org":7}', '{"id":1,"org":8}')), '1/7 1/8'],
    ['a Debezium delete and its tombstone', [debezium('d', '{"id":1,"org":7}'), null], '1/7'],
    [
      'a Debezium insert with a 64-bit id',
      debezium('c', 'null', '{"id":9007199254740993,"org":7}'),
      '9007199254740993/7',
    ],
    [
      'a Debezium message with a schema',
      `{"schema":{"type":"struct"},"payload":${debezium('r', 'null', '{"id":1,"org":7}')}}`,
      '1/7',
    ],
    [
      'a Debezium message from Postgres',
      debezium('c', 'null', '{"id":1,"org":7}', '"db":"app","schema":"shop"'),
      '1/7',
    ],
    ['a Debezium tombstone with a schema', '{"schema":null,"payload":null}', ''],
    ['a Debezium date without a schema', debezium('c', 'null', '{"id":1,"org":20454}'), '1/20454'],
    [
      'a Debezium update of a row with an unchanged large value',
      debezium('u', '{"id":1,"org":"large"}', '{"id":2,"org":"__debezium_unavailable_value"}'),
      '1/large 2/large',
    ],
    [
      'a Debezium insert from MongoDB',
      {
        op: 'c',
        source: { connector: 'mongodb', db: 'shop', collection: 'users' },
        after: '{"id": {"$oid": "596e275826f08b2730779e1f"}, "org": {"$numberLong": "7"}}',
      },
      '596e275826f08b2730779e1f/7',
    ],
    ['a Debezium heartbeat', '{"ts_ms":1767225600798}', ''],
    ['a table without a handler', { table: 'toString', row: {} }, ''],
  ])('calls the handler with the rows of %s', async (_, message, expected) => {
    for (const name of ['users', 'shop.users']) {
      const cache = openCache()
      const rows: string[] = []
      await (await cache.follow(Readable.from([message]), { [name]: (row) => rows.push(`${row.id}/${row.org}`) })).done
      expect([rows.join(' '), cache.events]).toEqual([expected, []])
    }
  })

  it.each<[string, ChangeMessage, string[]]>([
    ["Canal's TRUNCATE", canal('TRUNCATE', 'null'), []],
    ["Debezium's truncate", debezium('t'), []],
    ["Canal's ALTER", canal('ALTER', 'null'), []],
    ['a Canal update without the old values', canal('UPDATE', '[{"id":"2"}]'), ['changes-lost']],
    ['a Debezium update without the old row', debezium('u', 'null', '{"id":2}'), ['changes-lost']],
    ['a Debezium delete without rows', debezium('d'), ['changes-lost']],
    ['an update from MongoDB', { op: 'u', source: { collection: 'users' }, after: '{"id":2}' }, ['changes-lost']],
    ['damaged JSON', '{"table', ['changes-lost']],
    ['an unknown format', { id: 1 }, ['changes-lost']],
    ['a row that makes the handler throw', { table: 'users', row: {} }, ['changes-lost']],
  ])('clears the cache after %s', async (_, message, events) => {
    const { cache, table, users, handlers } = await setup()
    table.write(1)
    await (await cache.follow(streamOf(message), handlers)).done
    expect([await versionOf(users.get(1)), cache.eventTypes()]).toEqual([2, events])
  })

  const [UPDATE, INSERT] = [debezium('u', 'null', '{"id":2}'), debezium('c', 'null', '{"id":9}')]
  it.each<[string, ChangeMessage[], string, string[]]>([
    ['an update clears the namespace of its handler', [UPDATE], 'key', ['users']],
    ['a Canal update clears the namespace of its handler', [canal('UPDATE', '[{"id":"2"}]')], 'key', ['users']],
    ['a delete clears the namespace that the handler touched before', [INSERT, debezium('d')], 'key', ['users']],
    ['an update clears everything if the handler has ever used a tag', [INSERT, UPDATE], 'tag', ['users', 'others']],
    ['an update clears everything if the handler has touched nothing', [UPDATE], 'nothing', ['users', 'others']],
    ['an update clears nothing with newRowOnly', [UPDATE], 'newRowOnly', []],
    ['a delete clears the namespace despite newRowOnly', [UPDATE, debezium('d')], 'newRowOnly', ['users']],
  ])('without the old row, %s', async (_, messages, kind, cleared) => {
    const { cache, table, users } = await setup()
    const others = cache.namespace('others', { load: table.load })
    await Promise.all([users.get(2), others.get(1)])
    for (const id of [1, 2]) table.write(id)
    const handlers = {
      users: ({ id }: ChangedRow) =>
        kind !== 'nothing' && (kind === 'tag' && id === 9 ? cache.invalidateTag('a') : users.invalidate(id)),
      others: () => others.invalidate(5),
    }
    const stream = streamOf([{ table: 'others', row: {} }, ...messages])
    await (await cache.follow(stream, handlers, { newRowOnly: kind === 'newRowOnly' ? ['users'] : [] })).done
    const versions = await Promise.all([users.get(1), others.get(1), users.get(2)].map(versionOf))
    expect(versions).toEqual([...['users', 'others'].map((name) => (cleared.includes(name) ? 2 : 1)), 2])
    expect(cache.eventTypes()).toEqual(cleared.length > 0 ? ['changes-lost'] : [])
  })

  const fromPostgres = (op: string, before: object, after?: object) =>
    debezium(op, JSON.stringify(before), JSON.stringify(after ?? null), '"connector":"postgresql","schema":"public"')
  const deleted = (org: unknown) => fromPostgres('d', { id: 2, org, unread: null })
  it.each<[string, ChangeMessage[], boolean]>([
    ...[null, undefined, '', 0, false, '1970-01-01T00:00:00Z'].map((org): [string, ChangeMessage[], boolean] => [
      `a delete in which the handler reads ${JSON.stringify(org)}`,
      [deleted(org)],
      true,
    ]),
    ['a delete in which the handler reads real values', [deleted(7)], false],
    ['a null after a delete that had the column', [deleted(7), deleted(null)], false],
    ['a null after a whole update', [fromPostgres('u', { id: 2, org: 0 }, { id: 2, org: 0 }), deleted(null)], false],
    ['a null after an update of the key only', [fromPostgres('u', { id: 2 }, { id: 2, org: 7 }), deleted(null)], true],
    ['a null from MySQL', [debezium('d', '{"id":2,"org":null}')], false],
  ])("clears the handler's namespace if a deleted row may have only its key: %s", async (_, messages, clears) => {
    const { cache, table, users } = await setup()
    table.write(1)
    const handlers = { users: ({ id, org }: ChangedRow) => users.invalidate([id, `org ${org}`]) }
    await (await cache.follow(streamOf(...messages), handlers, { newRowOnly: ['users'] })).done
    expect([await versionOf(users.get(1)), cache.eventTypes()]).toEqual(clears ? [2, ['changes-lost']] : [1, []])
  })

  it('rejects a table in newRowOnly that has no handler', async () => {
    const following = openCache().follow(streamOf(), { users() {} }, { newRowOnly: ['user'] })
    await expect(following).rejects.toThrow('tables that have a handler: users')
  })

  it.each([
    ['org.apache.kafka.connect.data.Decimal', 'B1g=', 18.8],
    ['org.apache.kafka.connect.data.Decimal', '/w==', -0.01],
    ['io.debezium.data.VariableScaleDecimal', { scale: 0, value: 'IAAAAAAAAQ==' }, '9007199254740993'],
    ['io.debezium.time.Date', 20_454, '2026-01-01'],
    ['io.debezium.time.Date', 2_145_042_905, 2_145_042_905],
    ['io.debezium.time.Date', null, null],
    ['io.debezium.time.Timestamp', 1_767_225_600_000, '2026-01-01T00:00:00'],
    ['io.debezium.time.Timestamp', '9223372036825200000', 'infinity'],
    ['io.debezium.time.MicroTimestamp', -500, '1969-12-31T23:59:59.9995'],
    ['io.debezium.time.MicroTimestamp', '9223372036825200000', 'infinity'],
    ['io.debezium.time.MicroTimestamp', '-9223372036832400000', '-infinity'],
    ['io.debezium.time.NanoTimestamp', '1767225600000000001', '2026-01-01T00:00:00.000000001'],
  ])("decodes Debezium's %s %j", async (name, value, expected) => {
    const fields = [{ field: 'after', type: 'struct', fields: [{ field: 'value', name, parameters: { scale: '2' } }] }]
    const message = `{"schema":${JSON.stringify({ fields })},"payload":${debezium('c', 'null', JSON.stringify({ value }))}}`
    const rows: ChangedRow[] = []
    await (await openCache().follow(streamOf(message), { users: (row) => rows.push(row) })).done
    expect(rows).toEqual([{ value: expected }])
  })

  it('warns without a listener, but not of a table without a handler', async () => {
    const printed = captureWarnings()
    await using cache = createCache({ clock: new VirtualClock() })
    await (await cache.follow(streamOf(debezium('d')), { others() {} })).done
    await (await cache.follow(streamOf(debezium('d')), { users() {} })).done
    expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_CHANGES_LOST: .* users .*REPLICA IDENTITY FULL/)])
  })

  it('has a growing lag after its iterable has thrown', async () => {
    const { clock, cache, handlers } = await setup()
    const stream = new Readable({ read: () => stream.destroy(new Error('disconnected')) })
    const follower = await cache.follow(stream, handlers)
    await follower.done.catch(() => {})
    await clock.advance(3_000)
    expect(Math.round(follower.lagMs)).toBe(3_000)
  })

  it('repeats an invalidation that arrived before its commit was visible', async () => {
    const { clock, cache, table, users, handlers } = await setup()
    await (await cache.follow(streamOf(CHANGE), handlers)).done
    await clock.advance(900)
    await users.get(1)
    table.write(1)
    await clock.advance(1_200)
    expect(await versionOf(users.get(1))).toBe(2)
  })

  it('asks for the next message only when the store has the invalidations of this one', async () => {
    const { clock, store, cache, handlers } = await setup()
    const broken = vi.spyOn(store, 'advance').mockRejectedValue(new Error('down'))
    let isAcknowledged = false
    async function* messages() {
      yield CHANGE
      isAcknowledged = true
    }
    const follower = await cache.follow(messages(), handlers)
    await clock.advance(5_000)
    expect([isAcknowledged, Math.round(follower.lagMs / 1_000)]).toEqual([false, 5])
    broken.mockRestore()
    await clock.advance(1_000)
    expect([isAcknowledged, follower.lagMs]).toEqual([true, 0])
  })

  it('clears the cache once when the store has lost a command that it had confirmed', async () => {
    const { clock, store, cache, table, users, handlers } = await setup()
    vi.spyOn(store, 'advance').mockResolvedValueOnce()
    table.write(1)
    await cache.follow(streamOf(CHANGE, { table: 'users', row: { id: 2 } }), handlers)
    await clock.advance(1_100)
    expect(await versionOf(users.get(1))).toBe(2)
    await clock.advance(5_000)
    expect(cache.eventTypes()).toEqual(['changes-lost'])
  })

  it('stops sending commands a minute after its iterable has ended or thrown', async () => {
    const { clock, store, cache, handlers } = await setup()
    const stream = new Readable({ read: () => stream.destroy(new Error('disconnected')) })
    await expect((await cache.follow(stream, handlers)).done).rejects.toThrow('disconnected')
    await (await cache.follow(streamOf(CHANGE), handlers)).done
    await clock.advance(62_000)
    const advance = vi.spyOn(store, 'advance')
    await clock.advance(5_000)
    expect(advance.mock.calls.length).toBe(0)
  })

  it('lets timers run while its iterable always has a message ready, so that it can be closed', async () => {
    const { clock, cache, handlers } = await setup()
    let count = 0
    async function* messages() {
      while (++count < 5_000) yield null
    }
    const follower = await cache.follow(messages(), handlers)
    clock.setTimer(0, () => void follower.close())
    await clock.advanceUntil(follower.done)
    expect(count).toBeLessThan(2_000)
  })

  it('reports an iterable that throws, and closes while another one is silent', async () => {
    const { cache, handlers } = await setup()
    const silent = await cache.follow(new Readable({ read() {} }), handlers)
    const stream = new Readable({ read: () => stream.destroy(new Error('disconnected')) })
    await expect((await cache.follow(stream, handlers)).done).rejects.toThrow('disconnected')
    await Promise.all([cache.close(), silent.done])
    expect(cache.eventTypes()).toEqual(['follow-failed'])
    await expect(cache.follow(streamOf(), handlers)).rejects.toThrow('closed')
  })

  it('does not report an iterable that throws after the follower was closed', async () => {
    const { cache, handlers } = await setup()
    const gate = new Gate()
    async function* failing() {
      await gate.wait()
      yield await Promise.reject(new Error('the client was closed'))
    }
    const follower = await cache.follow(failing(), handlers)
    await follower.close()
    gate.open()
    await new Promise((resolve) => setImmediate(resolve))
    expect(cache.eventTypes()).toEqual([])
  })
})

describe('following a log', () => {
  it('lets one process read and maintain it, and another take over when that one fails or closes', async () => {
    const { clock, store, cache, handlers } = await setup()
    const [first, second] = [createChangeSource([]), createChangeSource([])]
    await cache.follow(first, handlers)
    const other = openCache({ clock, store })
    other.namespace('users')
    const standby = await other.follow(second, handlers)
    await clock.advance(31_000)
    expect([first.maintain.mock.calls.length, second.read.mock.calls.length]).toEqual([1, 0])
    expect(standby.lagMs).toBeLessThan(500)
    first.read.mockRejectedValue(new Error('no connection'))
    await clock.advance(1_500)
    expect(standby.lagMs).toBeGreaterThan(1_000)
    await clock.advance(3_000)
    expect(second.read).toHaveBeenCalled()
    expect(cache.eventTypes()).toContain('follow-failed')
    first.read.mockClear()
    await standby.close()
    await clock.advance(200)
    expect(first.read).toHaveBeenCalled()
  })

  it('inspects the tables at the start and every 30 seconds, and not at each poll', async () => {
    const { clock, cache, handlers } = await setup()
    const source = createChangeSource([])
    await cache.follow(source, handlers)
    await clock.advance(29_000)
    expect(source.inspect).toHaveBeenCalledTimes(1)
    await clock.advance(2_000)
    expect(source.inspect).toHaveBeenCalledTimes(2)
  })

  it('invalidates a namespace that a new release adds, while the old release still reads', async () => {
    const { clock, store, cache, table, handlers } = await setup()
    const changes: RowChange[] = []
    await cache.follow(createChangeSource(changes), handlers)
    const next = openCache({ clock, store })
    const profiles = next.namespace('profiles', { load: table.load })
    await next.follow(createChangeSource(changes), { users: (row) => profiles.invalidate(row.id) })
    await profiles.get(1)
    changes.push({ table: 'users', row: table.write(1) })
    await clock.advance(200)
    expect(await versionOf(profiles.get(1))).toBe(2)
  })

  it('tells releases apart by their handlers, and by their namespaces', async () => {
    const { clock, store } = await setup()
    const start = async (namespace: string, users: () => unknown) => {
      const [cache, source] = [openCache({ clock, store }), createChangeSource([])]
      cache.namespace(namespace)
      await cache.follow(source, { users })
      await clock.advance(200)
      return source.read.mock.calls.length > 0
    }
    const reads = [
      await start('a', () => 1),
      await start('a', () => 1),
      await start('b', () => 1),
      await start('a', () => 2),
    ]
    expect(reads).toEqual([true, false, true, true])
  })

  it('clears the cache and goes on when a handler hangs, but lets slow handlers finish', async () => {
    const { clock, cache, table, users } = await setup()
    const changes: RowChange[] = []
    await cache.follow(createChangeSource(changes), { users: (row) => sleep(clock, row.ms) })
    changes.push(...range(5).map(() => ({ table: 'users', row: { ms: 6_000 } })))
    await clock.advance(31_000)
    expect(cache.eventTypes()).toEqual([])
    await users.get(1)
    table.write(1)
    changes.push({ table: 'users', row: { ms: 3_600_000 } })
    await clock.advance(10_500)
    expect([await versionOf(users.get(1)), cache.eventTypes()]).toEqual([2, ['changes-lost']])
  })

  it('warns of failures that last five seconds', async () => {
    const printed = captureWarnings()
    const { clock, store } = await setup()
    await using cache = createCache({ clock, store })
    const source = createChangeSource([])
    await cache.follow(source, { users() {} })
    source.read.mockRejectedValue(new Error('no connection'))
    await clock.advance(4_000)
    expect(printed).toEqual([])
    await clock.advance(9_000)
    expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_FOLLOW_FAILING: .*users.*no connection/)])
  })

  it.each(['eventual', 'read-after-write'] as const)(
    'keeps a cache without a store from serving %s values while it is five seconds behind',
    async (consistency) => {
      const [clock, table, source] = [new VirtualClock(), new Table(), createChangeSource([])]
      const cache = openCache({ clock })
      const users = cache.namespace('users', { load: table.load, consistency })
      await cache.follow(source, { users: (row) => users.invalidate(row.id) })
      await clock.advance(10_000)
      await users.get(1)
      let answer = () => {}
      const batch = { changes: [{ table: 'users', row: table.write(1) }], position: '0', ageMs: 0 }
      source.read.mockReturnValueOnce(new Promise((resolve) => (answer = () => resolve(batch))))
      await clock.advance(4_700)
      expect(await versionOf(users.get(1))).toBe(1)
      await clock.advance(300)
      expect([await versionOf(users.get(1)), await versionOf(users.get(1))]).toEqual([2, 2])
      expect(cache.eventTypes()).toEqual(['follow-failed'])
      answer()
      await clock.advance(400)
      await users.get(1)
      table.write(1)
      expect(await versionOf(users.get(1))).toBe(2)
    },
  )

  it('names the tables of the follower that is behind, if there are several followers', async () => {
    const [printed, clock, stuck] = [captureWarnings(), new VirtualClock(), createChangeSource([])]
    await using cache = createCache({ clock })
    await cache.follow(createChangeSource([]), { users() {} })
    await cache.follow(stuck, { orders() {} })
    const gate = new Gate()
    stuck.read.mockReturnValueOnce(gate.wait().then(() => ({ changes: [], position: '0', ageMs: 0 })))
    await clock.advance(5_500)
    await cache.namespace('users').get(1, () => 1)
    gate.open()
    expect(printed).toEqual([expect.stringMatching(/^HOLDFAST_FOLLOW_FAILING: .*changes to orders are not/)])
  })

  it('reloads the cached keys of a large batch within 200 ms, and no others', async () => {
    const { clock, cache, table, users } = await setup()
    const changes: RowChange[] = []
    await cache.follow(createChangeSource(changes), { users: (row) => users.invalidate(row.id, { reload: true }) })
    await users.getMany([1, 2_400])
    changes.push(...range(2_500).map((id) => ({ table: 'users', row: table.write(id) })))
    table.loads = 0
    await clock.advance(200)
    await vi.waitFor(() => expect(table.loads).toBe(2), 30_000)
    expect([await versionOf(users.get(1)), await versionOf(users.get(2_400)), table.loads]).toEqual([2, 2, 2])
  })
})
