// How operations are grouped into calls of their script. The calls are recorded instead of being sent.
import { expect, it, vi } from 'vitest'
import { BATCH_MAX, ScriptBatcher, type ScriptCall } from '../../../../src/stores/redis/leases/batches.js'

function setUp(more: Partial<ScriptCall> = {}) {
  const sent: string[] = []
  const server = {
    ready: () => undefined,
    idle: false,
    clustered: false,
    isMoving: false,
    args: [] as readonly string[],
    async run(_label: string, _script: unknown, keys: readonly string[], args: readonly string[]) {
      sent.push(keys.join(' '))
      Object.assign(server, { idle: false, args })
      if (server.isMoving && keys.length > 1) throw new Error('TRYAGAIN Multiple keys request during rehashing of slot')
      return keys.length === 1 ? keys[0] : keys
    },
  }
  const batcher = new ScriptBatcher(server)
  /** Keys with the same first letter have the same call. */
  const one = (key: string, rare?: string) =>
    batcher.run(
      { id: key.charAt(0), label: '', script: 'renew', args: ['common'], confirm: false, ...more },
      key,
      [key],
      rare,
    )
  /** Checks that each key gets its own answer, and gives the keys of each call. */
  async function callsFor(...keys: string[]) {
    expect(await Promise.all(keys.map((key) => one(key)))).toEqual(keys)
    return sent.splice(0)
  }
  const sizesFor = async (length: number) =>
    (await callsFor(...Array.from({ length }, (_, i) => `a${i}`))).map((keys) => keys.split(' ').length)
  return { server, one, callsFor, sizesFor }
}

it('a batch has operations of one call, 128 at most', async () => {
  const { callsFor, sizesFor } = setUp()
  expect(await callsFor('a1', 'b1', 'a2')).toEqual(['a1 a2', 'b1'])
  expect(await sizesFor(BATCH_MAX + 1)).toEqual([BATCH_MAX, 1])
})

it('in a Cluster a batch has keys of one slot', async () => {
  const { server, callsFor } = setUp()
  server.clustered = true
  expect(await callsFor('a{x}1', 'a{y}', 'a{x}2')).toEqual(['a{x}1 a{x}2', 'a{y}'])
})

it('an urgent operation is sent at once on an idle connection, and the next ones in small batches', async () => {
  const { server, sizesFor } = setUp({ urgent: true })
  server.idle = true
  expect(await sizesFor(20)).toEqual([1, 16, 3])
})

it('urgent operations go in batches of 64 while more than 64 operations are queued or in flight', async () => {
  const { server, one, sizesFor } = setUp({ urgent: true })
  expect(await sizesFor(130)).toEqual([64, 64, 2])
  expect(await sizesFor(64)).toEqual([16, 16, 16, 16])
  vi.spyOn(server, 'run').mockReturnValueOnce(new Promise(() => {}))
  void one('b')
  await Promise.resolve()
  expect(await sizesFor(64)).toEqual([64])
})

it('rare arguments are sent only if an operation of the batch has one', async () => {
  const { server, one } = setUp()
  await Promise.all([one('a1'), one('a2')])
  expect(server.args).toEqual(['common', 'a1', 'a2'])
  await Promise.all([one('a1'), one('a2', 'rare')])
  expect(server.args).toEqual(['common', 'a1', 'a2', '', 'rare'])
})

it('while a slot is being moved its operations are sent one by one, and later in batches again', async () => {
  const { server, callsFor } = setUp()
  server.isMoving = true
  expect(await callsFor('a1', 'a2')).toEqual(['a1 a2', 'a1', 'a2'])
  expect(await callsFor('a1', 'a2')).toEqual(['a1', 'a2'])
  expect(await callsFor('b1', 'b2')).toEqual(['b1 b2', 'b1', 'b2'])
  server.isMoving = false
  for (let i = 0; i < 40; i++) await callsFor('a1', 'a2')
  expect(await callsFor('a1', 'a2')).toEqual(['a1 a2'])
})
