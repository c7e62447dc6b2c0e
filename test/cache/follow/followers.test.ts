// @module-tag isolated
// `cache.follow` invalidates entries when their rows change. These tests feed it an iterable of messages (plain, Canal
// or Debezium) or a fake change log, in virtual time.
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

function createFailingStream(): Readable {
  const stream = new Readable({ read: () => stream.destroy(new Error('disconnected')) })
  return stream
}

/** User 1 starts out cached, at version 1. */
async function setUp() {
  const clock = new VirtualClock()
  const store = new MemoryCacheStore(clock, new MemoryBudget(2 ** 26))
  const cache = openCache({ clock, store })
  const table = new Table()
  const users = cache.namespace('users', { load: table.load })
  await users.get(1)
  return { clock, store, cache, table, users, handlers: { users: (row: ChangedRow) => users.invalidate(row.id) } }
}

const CHANGE_OF_USER_1 = { table: 'users', row: { id: 1 }, position: '17' }

/** A Canal message for shop.users. `data` has the new rows, and `old` the previous values of their changed columns. */
const canal = (type: string, data: string, old = 'null') =>
  `{"data":${data},"database":"shop","es":1767225600000,"id":9,"isDdl":${data === 'null'},
  "mysqlType":{"id":"bigint(20)","org":"int(11)"},"old":${old},"pkNames":["id"],"sql":"",
  "sqlType":{"id":-5,"org":4},"table":"users","ts":1767225600798,"type":"${type}"}`

/** A Debezium message for shop.users. `op` is c (insert), u (update), d (delete), r (snapshot) or t (truncate). */
const debezium = (op: string, before = 'null', after = 'null', sourceFields = '"connector":"mysql","db":"shop"') =>
  `{"before":${before},"after":${after},"source":{${sourceFields},"name":"main","snapshot":"false","table":"users"},
  "op":"${op}","ts_ms":1767225600798,"ts_ns":1767225600798123456,"transaction":null}`

describe('following an iterable', () => {
  // The last column lists the rows that the handler receives, each as id/org.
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
    ['a table without a handler', { table: 'toString', row: {} }, ''], // every object inherits a `toString`
  ])('the handler receives the rows, if any, of %s', async (_, message, expectedRows) => {
    for (const tableName of ['users', 'shop.users']) {
      const cache = openCache()
      const receivedRows: string[] = []

      const follower = await cache.follow(Readable.from([message]), {
        [tableName]: (row) => receivedRows.push(`${row.id}/${row.org}`),
      })
      await follower.done

      expect(receivedRows.join(' '), tableName).toBe(expectedRows)
      expect(cache.events, tableName).toEqual([])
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
  ])('a user that the message does not name is reloaded after %s', async (_, message, expectedEventTypes) => {
    const { cache, table, users, handlers } = await setUp()
    table.write(1)

    const follower = await cache.follow(streamOf(message), handlers)
    await follower.done

    expect(await versionOf(users.get(1))).toBe(2)
    expect(cache.eventTypes()).toEqual(expectedEventTypes)
  })

  // Without the old row, a key that depends on an old value is unknown. So the follower clears the namespaces in which
  // the table's handler has invalidated keys, or the whole cache if it cannot tell which those are.
  const UPDATE = debezium('u', 'null', '{"id":2}')
  const INSERT = debezium('c', 'null', '{"id":9}')
  it.each<[string, ChangeMessage[], 'key' | 'tag' | 'nothing' | 'newRowOnly', string[]]>([
    ['an update clears the namespace of its handler', [UPDATE], 'key', ['users']],
    ['a Canal update clears the namespace of its handler', [canal('UPDATE', '[{"id":"2"}]')], 'key', ['users']],
    ['a delete clears the namespace that the handler touched before', [INSERT, debezium('d')], 'key', ['users']],
    ['an update clears everything if the handler has ever used a tag', [INSERT, UPDATE], 'tag', ['users', 'others']],
    ['an update clears everything if the handler has touched nothing', [UPDATE], 'nothing', ['users', 'others']],
    ['an update clears nothing with newRowOnly', [UPDATE], 'newRowOnly', []],
    ['a delete clears the namespace despite newRowOnly', [UPDATE, debezium('d')], 'newRowOnly', ['users']],
  ])('without the old row, %s', async (_, messages, handlerKind, clearedNamespaces) => {
    const { cache, table, users } = await setUp()
    const others = cache.namespace('others', { load: table.load })
    await Promise.all([users.get(2), others.get(1)])
    for (const id of [1, 2]) table.write(id)
    const handlers = {
      users({ id }: ChangedRow) {
        if (handlerKind === 'nothing') return undefined
        const isInsertedRow = id === 9
        return handlerKind === 'tag' && isInsertedRow ? cache.invalidateTag('a') : users.invalidate(id)
      },
      others: () => others.invalidate(5),
    }

    // The first message makes another table's handler touch `others`, which must not count for the table `users`.
    const stream = streamOf([{ table: 'others', row: {} }, ...messages])
    const follower = await cache.follow(stream, handlers, { newRowOnly: handlerKind === 'newRowOnly' ? ['users'] : [] })
    await follower.done

    // No message names row 1, so only a clear makes its new version visible.
    const reads = [users.get(1), others.get(1), users.get(2)]
    const [user1Version, other1Version, user2Version] = await Promise.all(reads.map(versionOf))
    expect(user1Version).toBe(clearedNamespaces.includes('users') ? 2 : 1)
    expect(other1Version).toBe(clearedNamespaces.includes('others') ? 2 : 1)
    expect(user2Version).toBe(2)
    expect(cache.eventTypes()).toEqual(clearedNamespaces.length > 0 ? ['changes-lost'] : [])
  })

  // By default, Postgres sends only the primary key of a deleted row, and Debezium fills the other columns with
  // placeholders such as null or 0. Such a value is known to be real only if an earlier old row had that column.
  const fromPostgres = (op: string, before: object, after?: object) =>
    debezium(op, JSON.stringify(before), JSON.stringify(after ?? null), '"connector":"postgresql","schema":"public"')
  const deleteWithOrg = (org: unknown) => fromPostgres('d', { id: 2, org, unread: null })
  it.each<[string, ChangeMessage[], boolean]>([
    ...[null, undefined, '', 0, false, '1970-01-01T00:00:00Z'].map((org): [string, ChangeMessage[], boolean] => [
      `a delete in which the handler reads ${JSON.stringify(org)}`,
      [deleteWithOrg(org)],
      true,
    ]),
    ['a delete in which the handler reads real values', [deleteWithOrg(7)], false],
    ['a null after a delete that had the column', [deleteWithOrg(7), deleteWithOrg(null)], false],
    [
      'a null after an update with the whole old row',
      [fromPostgres('u', { id: 2, org: 0 }, { id: 2, org: 0 }), deleteWithOrg(null)],
      false,
    ],
    [
      'a null after an update with only the old key',
      [fromPostgres('u', { id: 2 }, { id: 2, org: 7 }), deleteWithOrg(null)],
      true,
    ],
    ['a null from MySQL', [debezium('d', '{"id":2,"org":null}')], false],
  ])(
    'a delete clears the namespace only if the handler may have read a placeholder: %s',
    async (_, messages, isCleared) => {
      const { cache, table, users } = await setUp()
      table.write(1)
      const handlers = { users: ({ id, org }: ChangedRow) => users.invalidate([id, `org ${org}`]) }

      const follower = await cache.follow(streamOf(...messages), handlers, { newRowOnly: ['users'] })
      await follower.done

      expect(await versionOf(users.get(1))).toBe(isCleared ? 2 : 1)
      expect(cache.eventTypes()).toEqual(isCleared ? ['changes-lost'] : [])
    },
  )

  it('follow rejects a table in newRowOnly that has no handler', async () => {
    const following = openCache().follow(streamOf(), { users() {} }, { newRowOnly: ['user'] })

    await expect(following).rejects.toThrow('tables that have a handler: users')
  })

  it.each([
    ['org.apache.kafka.connect.data.Decimal', 'B1g=', 18.8],
    ['org.apache.kafka.connect.data.Decimal', '/w==', -0.01],
    ['io.debezium.data.VariableScaleDecimal', { scale: 0, value: 'IAAAAAAAAQ==' }, '9007199254740993'],
    ['io.debezium.time.Date', 20_454, '2026-01-01'],
    ['io.debezium.time.Date', 2_145_042_905, 2_145_042_905], // beyond the range of a JavaScript Date
    ['io.debezium.time.Date', null, null],
    ['io.debezium.time.Timestamp', 1_767_225_600_000, '2026-01-01T00:00:00'],
    ['io.debezium.time.Timestamp', '9223372036825200000', 'infinity'],
    ['io.debezium.time.MicroTimestamp', -500, '1969-12-31T23:59:59.9995'],
    ['io.debezium.time.MicroTimestamp', '9223372036825200000', 'infinity'],
    ['io.debezium.time.MicroTimestamp', '-9223372036832400000', '-infinity'],
    ['io.debezium.time.NanoTimestamp', '1767225600000000001', '2026-01-01T00:00:00.000000001'],
  ])('a Debezium column of type %s with the value %j reaches the handler as %j', async (typeName, value, expected) => {
    const column = { field: 'value', name: typeName, parameters: { scale: '2' } }
    const fields = [{ field: 'after', type: 'struct', fields: [column] }]
    const payload = debezium('c', 'null', JSON.stringify({ value }))
    const message = `{"schema":${JSON.stringify({ fields })},"payload":${payload}}`
    const receivedRows: ChangedRow[] = []

    const follower = await openCache().follow(streamOf(message), { users: (row) => receivedRows.push(row) })
    await follower.done

    expect(receivedRows).toEqual([{ value: expected }])
  })

  it('a missing old row prints a warning, but only if its table has a handler', async () => {
    const warnings = captureWarnings()
    await using cache = createCache({ clock: new VirtualClock() })

    const followerOfOthers = await cache.follow(streamOf(debezium('d')), { others() {} })
    await followerOfOthers.done
    const followerOfUsers = await cache.follow(streamOf(debezium('d')), { users() {} })
    await followerOfUsers.done

    expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_CHANGES_LOST: .* users .*REPLICA IDENTITY FULL/)])
  })

  it("a follower's lag grows after its iterable has thrown", async () => {
    const { clock, cache, handlers } = await setUp()
    const follower = await cache.follow(createFailingStream(), handlers)
    await follower.done.catch(() => {})

    await clock.advance(3_000)

    expect(Math.round(follower.lagMs)).toBe(3_000)
  })

  it.each(['read-after-write', 'eventual'] as const)(
    'with %s, an in-memory cache is bypassed from the failure of its iterable until its tables are followed again',
    async (consistency) => {
      const cache = openCache({ clock: new VirtualClock() })
      const table = new Table()
      const users = cache.namespace('users', { consistency, load: table.load })
      const handlers = { users: (row: ChangedRow) => users.invalidate(row.id) }
      await users.getMany([1, 2])

      const follower = await cache.follow(createFailingStream(), handlers)
      await expect(follower.done).rejects.toThrow('disconnected')
      await follower.close()
      await cache.follow(streamOf(), { orders: () => {} })

      table.write(2)
      for (const version of [2, 3]) {
        table.write(1)
        expect(await versionOf(users.get(1))).toBe(version)
      }

      await cache.follow(streamOf(), handlers)
      const loadsBefore = table.loads
      expect(await versionOf(users.get(2))).toBe(2)
      expect(await versionOf(users.get(2))).toBe(2)
      expect(table.loads - loadsBefore).toBe(1)
      expect(cache.eventTypes()).toEqual(['follow-failed'])
    },
  )

  it('an in-memory cache keeps its hits if an iterable throws after it has been replaced', async () => {
    const cache = openCache({ clock: new VirtualClock() })
    const users = cache.namespace('users', { load: new Table().load })
    const handlers = { users: (row: ChangedRow) => users.invalidate(row.id) }
    const oldStream = new Readable({ read() {} })
    const oldFollower = await cache.follow(oldStream, handlers)
    await cache.follow(new Readable({ read() {} }), handlers)

    oldStream.destroy(new Error('disconnected'))
    await expect(oldFollower.done).rejects.toThrow('disconnected')
    await users.get(1)
    await users.get(1)

    expect(users.stats.hits).toBe(1)
  })

  it('a shared cache keeps its hits after an iterable has thrown, because another process may have one', async () => {
    const { cache, users, handlers } = await setUp()
    const follower = await cache.follow(createFailingStream(), handlers)
    await expect(follower.done).rejects.toThrow('disconnected')

    await users.get(1)

    expect(users.stats.hits).toBe(1)
  })

  it('an invalidation is repeated, in case its message arrived before the commit was visible', async () => {
    const { clock, cache, table, users, handlers } = await setUp()
    const follower = await cache.follow(streamOf(CHANGE_OF_USER_1), handlers)
    await follower.done

    // A read caches the old row again, and only then does the commit become visible.
    await clock.advance(900)
    await users.get(1)
    table.write(1)
    await clock.advance(1_200) // the repeat comes one to two seconds after the message

    expect(await versionOf(users.get(1))).toBe(2)
  })

  it("a follower requests the next message only once the store has the current one's invalidations", async () => {
    const { clock, store, cache, handlers } = await setUp()
    // A follower sends its invalidations with `store.advance`.
    const failingAdvance = vi.spyOn(store, 'advance').mockRejectedValue(new Error('down'))
    let isAcknowledged = false
    async function* messages() {
      yield CHANGE_OF_USER_1
      isAcknowledged = true
    }

    const follower = await cache.follow(messages(), handlers)
    await clock.advance(5_000)
    expect(isAcknowledged).toBe(false)
    expect(Math.round(follower.lagMs / 1_000)).toBe(5)

    failingAdvance.mockRestore()
    await clock.advance(1_000)
    expect(isAcknowledged).toBe(true)
    expect(follower.lagMs).toBe(0)
  })

  it('a follower clears the cache once if the store has lost an invalidation that it had confirmed', async () => {
    const { clock, store, cache, table, users, handlers } = await setUp()
    vi.spyOn(store, 'advance').mockResolvedValueOnce() // confirms the first invalidation without applying it
    table.write(1)

    await cache.follow(streamOf(CHANGE_OF_USER_1, { table: 'users', row: { id: 2 } }), handlers)
    await clock.advance(1_100) // after the check for losses at 1 s, and before the repeat at 2 s
    expect(await versionOf(users.get(1))).toBe(2)

    await clock.advance(5_000)
    expect(cache.eventTypes()).toEqual(['changes-lost'])
  })

  it('a follower stops writing to the store a minute after its iterable has ended or thrown', async () => {
    const { clock, store, cache, handlers } = await setUp()
    const failedFollower = await cache.follow(createFailingStream(), handlers)
    await expect(failedFollower.done).rejects.toThrow('disconnected')
    const endedFollower = await cache.follow(streamOf(CHANGE_OF_USER_1), handlers)
    await endedFollower.done

    await clock.advance(62_000)
    const storeAdvance = vi.spyOn(store, 'advance')
    await clock.advance(5_000)

    expect(storeAdvance.mock.calls.length).toBe(0)
  })

  it('a timer can close a follower whose iterable always has a message ready', async () => {
    const { clock, cache, handlers } = await setUp()
    let messageCount = 0
    async function* messages() {
      while (++messageCount < 5_000) yield null
    }

    const follower = await cache.follow(messages(), handlers)
    clock.setTimer(0, () => void follower.close())
    await clock.advanceUntil(follower.done)

    expect(messageCount).toBeLessThan(2_000) // the follower lets timers run after every 1,000 messages
  })

  it('an iterable that throws is reported, and an idle one does not keep the cache from closing', async () => {
    const { cache, handlers } = await setUp()
    const idleFollower = await cache.follow(new Readable({ read() {} }), handlers)
    const failedFollower = await cache.follow(createFailingStream(), handlers)
    await expect(failedFollower.done).rejects.toThrow('disconnected')

    await Promise.all([cache.close(), idleFollower.done])

    expect(cache.eventTypes()).toEqual(['follow-failed'])
    await expect(cache.follow(streamOf(), handlers)).rejects.toThrow('closed')
  })

  it('an iterable that throws after its follower was closed is not reported', async () => {
    const { cache, handlers } = await setUp()
    const gate = new Gate()
    async function* failAtGate() {
      await gate.wait()
      yield await Promise.reject(new Error('the client was closed'))
    }
    const follower = await cache.follow(failAtGate(), handlers)

    await follower.close()
    gate.open()
    await new Promise((resolve) => setImmediate(resolve))

    expect(cache.eventTypes()).toEqual([])
  })
})

describe('following a log', () => {
  it('one process reads and maintains the log, and another takes over when the reader fails or closes', async () => {
    const { clock, store, cache, handlers } = await setUp()
    const firstSource = createChangeSource([])
    const secondSource = createChangeSource([])
    await cache.follow(firstSource, handlers)
    const secondCache = openCache({ clock, store })
    secondCache.namespace('users') // with other namespaces, it would count as another release, and read for itself
    const secondFollower = await secondCache.follow(secondSource, handlers)

    // Only the first process reads. It maintains the log every 30 seconds.
    await clock.advance(31_000)
    expect(firstSource.maintain).toHaveBeenCalledTimes(1)
    expect(secondSource.read).not.toHaveBeenCalled()
    expect(secondFollower.lagMs).toBeLessThan(500)

    // The first process fails, and the second takes over after two seconds without progress.
    firstSource.read.mockRejectedValue(new Error('no connection'))
    await clock.advance(1_500)
    expect(secondFollower.lagMs).toBeGreaterThan(1_000)
    await clock.advance(3_000)
    expect(secondSource.read).toHaveBeenCalled()
    expect(cache.eventTypes()).toContain('follow-failed')

    // The second process closes, and the first takes over at its next poll.
    firstSource.read.mockClear()
    await secondFollower.close()
    await clock.advance(200)
    expect(firstSource.read).toHaveBeenCalled()
  })

  it.each(['end', 'inspect'] as const)(
    'if the position was missing and %s failed, the next follower clears the cache once, although the position is back',
    async (failingMethod) => {
      const { clock, store, cache, table, users, handlers } = await setUp()
      const source = createChangeSource([])
      const follower = await cache.follow(source, handlers)
      await users.get(1)
      table.write(1)

      // The server is behind, and its old row is in the cache.
      source.read.mockResolvedValue(undefined)
      source[failingMethod].mockRejectedValue(new Error('read-only'))
      await clock.advance(5_000)
      expect(follower.lagMs).toBeGreaterThanOrEqual(5_000)
      await follower.close()

      const restarted = openCache({ clock, store })
      restarted.namespace('users')
      await restarted.follow(createChangeSource([]), handlers)
      await clock.advance(60_000)

      expect(await versionOf(users.get(1))).toBe(2)
      expect(restarted.eventTypes()).toEqual(['changes-lost'])
    },
  )

  it('a follower that stays on a retired primary makes a slow reader clear the cache only once', async () => {
    const { clock, store, cache, handlers } = await setUp()
    const changes: RowChange[] = []
    const source = createChangeSource(changes)
    await cache.follow(source, handlers)
    const strandedSource = createChangeSource([])
    const strandedCache = openCache({ clock, store })
    strandedCache.namespace('users')
    await strandedCache.follow(strandedSource, handlers)
    strandedSource.read.mockResolvedValue(undefined)
    strandedSource.end.mockRejectedValue(new Error('read-only'))

    // Each read takes so long that the other follower tries to take over.
    const read = source.read.getMockImplementation() as typeof source.read
    source.read.mockImplementation((position) => sleep(clock, 3_000).then(() => read(position)))
    for (let i = 0; i < 10; i++) {
      changes.push({ table: 'users', row: { id: i } })
      await clock.advance(6_000)
    }
    source.read.mockImplementation(read)
    await clock.advance(6_000)

    expect(cache.eventTypes()).toEqual(['changes-lost'])
  })

  it('a follower inspects the tables at the start and every 30 seconds, not at each poll', async () => {
    const { clock, cache, handlers } = await setUp()
    const source = createChangeSource([])
    await cache.follow(source, handlers)

    await clock.advance(29_000)
    expect(source.inspect).toHaveBeenCalledTimes(1)

    await clock.advance(2_000)
    expect(source.inspect).toHaveBeenCalledTimes(2)
  })

  it('a namespace that a new release adds is invalidated while the old release still follows the log', async () => {
    const { clock, store, cache: oldRelease, table, handlers } = await setUp()
    const changes: RowChange[] = []
    await oldRelease.follow(createChangeSource(changes), handlers)
    const newRelease = openCache({ clock, store })
    const profiles = newRelease.namespace('profiles', { load: table.load })
    await newRelease.follow(createChangeSource(changes), { users: (row) => profiles.invalidate(row.id) })
    await profiles.get(1)

    changes.push({ table: 'users', row: table.write(1) })
    await clock.advance(200) // one poll

    expect(await versionOf(profiles.get(1))).toBe(2)
  })

  it('a process reads the log itself only if its handlers or namespaces differ from those of the reader', async () => {
    const { clock, store } = await setUp()
    /** Starts another process, and returns whether it reads the log. */
    const newProcessReadsLog = async (namespace: string, handler: () => unknown) => {
      const cache = openCache({ clock, store })
      const source = createChangeSource([])
      cache.namespace(namespace)
      await cache.follow(source, { users: handler })
      await clock.advance(200)
      return source.read.mock.calls.length > 0
    }

    // Handlers are compared by their source code.
    expect(await newProcessReadsLog('a', () => 1)).toBe(true)
    expect(await newProcessReadsLog('a', () => 1)).toBe(false)
    expect(await newProcessReadsLog('b', () => 1)).toBe(true)
    expect(await newProcessReadsLog('a', () => 2)).toBe(true)
  })

  it('a follower waits for slow handlers, but gives up on a hung one and clears the cache', async () => {
    const { clock, cache, table, users } = await setUp()
    const changes: RowChange[] = []
    await cache.follow(createChangeSource(changes), { users: (row) => sleep(clock, row.ms) })

    // The batch takes 30 seconds, but each call stays below the limit of 10 seconds.
    changes.push(...range(5).map(() => ({ table: 'users', row: { ms: 6_000 } })))
    await clock.advance(31_000)
    expect(cache.eventTypes()).toEqual([])

    await users.get(1)
    table.write(1)
    changes.push({ table: 'users', row: { ms: 3_600_000 } })
    await clock.advance(10_500)
    expect(await versionOf(users.get(1))).toBe(2)
    expect(cache.eventTypes()).toEqual(['changes-lost'])
  })

  it('a follower prints a warning only after it has been failing to read the log for five seconds', async () => {
    const warnings = captureWarnings()
    const { clock, store } = await setUp()
    await using cache = createCache({ clock, store })
    const source = createChangeSource([])
    await cache.follow(source, { users() {} })

    source.read.mockRejectedValue(new Error('no connection'))
    await clock.advance(4_000)
    expect(warnings).toEqual([])

    await clock.advance(9_000)
    expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_FOLLOW_FAILING: .*users.*no connection/)])
  })

  it.each(['eventual', 'read-after-write'] as const)(
    '%s reads bypass a cache without a store while its follower is five seconds behind',
    async (consistency) => {
      const clock = new VirtualClock()
      const table = new Table()
      const source = createChangeSource([])
      const cache = openCache({ clock })
      const users = cache.namespace('users', { load: table.load, consistency })
      await cache.follow(source, { users: (row) => users.invalidate(row.id) })
      await clock.advance(10_000)
      await users.get(1)

      // The row changes, and the read of the log that would deliver the change hangs.
      let finishLogRead = () => {}
      const batch = { changes: [{ table: 'users', row: table.write(1) }], position: '0', ageMs: 0 }
      source.read.mockReturnValueOnce(new Promise((resolve) => (finishLogRead = () => resolve(batch))))
      await clock.advance(4_700)
      expect(await versionOf(users.get(1))).toBe(1)

      // From five seconds on, reads go to the database, and only the first of them reports the lag.
      await clock.advance(300)
      expect(await versionOf(users.get(1))).toBe(2)
      expect(await versionOf(users.get(1))).toBe(2)
      expect(cache.eventTypes()).toEqual(['follow-failed'])

      // Once the follower has caught up, reads are cached again, so they miss a write that is not in the log.
      finishLogRead()
      await clock.advance(400)
      await users.get(1)
      table.write(1)
      expect(await versionOf(users.get(1))).toBe(2)
    },
  )

  it('with several followers, the warning names the tables of the one that is behind', async () => {
    const warnings = captureWarnings()
    const clock = new VirtualClock()
    const stuckSource = createChangeSource([])
    await using cache = createCache({ clock })
    await cache.follow(createChangeSource([]), { users() {} })
    await cache.follow(stuckSource, { orders() {} })

    const gate = new Gate()
    stuckSource.read.mockReturnValueOnce(gate.wait().then(() => ({ changes: [], position: '0', ageMs: 0 })))
    await clock.advance(5_500)
    await cache.namespace('users').get(1, () => 1) // the lag is reported by the first read that bypasses the cache
    gate.open()

    expect(warnings).toEqual([expect.stringMatching(/^HOLDFAST_FOLLOW_FAILING: .*changes to orders are not/)])
  })

  it('with reload, a large batch of changes reloads its cached keys within 200 ms, and no other keys', async () => {
    const { clock, cache, table, users } = await setUp()
    const changes: RowChange[] = []
    await cache.follow(createChangeSource(changes), { users: (row) => users.invalidate(row.id, { reload: true }) })
    await users.getMany([1, 2_400])

    changes.push(...range(2_500).map((id) => ({ table: 'users', row: table.write(id) })))
    table.loads = 0
    await clock.advance(200)
    await vi.waitFor(() => expect(table.loads).toBe(2), 30_000)

    expect(await versionOf(users.get(1))).toBe(2)
    expect(await versionOf(users.get(2_400))).toBe(2)
    expect(table.loads).toBe(2)
  })
})
