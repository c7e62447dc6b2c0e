// The server ends the transaction of a saver that has stopped reading its batch. A proxy shortens the limit of 30 s.
import { connect, createServer, type Socket } from 'node:net'
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished } from 'vitest'
import type { JournalBackend } from '../../../../src/cache/write/journal.js'
import { createClientExecutor } from '../../../../src/stores/postgres/driver/application-transaction.js'
import { type PostgresClient, postgresJournal } from '../../../../src/stores/postgres/index.js'
import { range } from '../../../cache/helpers.js'
import { PostgresServer } from '../../../servers/postgres.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, clientKinds } from '../clients.js'

const LIMIT = "tcp_user_timeout = '30s'"
/** Has the same length, because a message of the protocol begins with its length. */
const SHORT_LIMIT = "tcp_user_timeout = '500'"

let server: PostgresServer

beforeAll(async () => {
  server = await PostgresServer.start()
})
afterAll(() => server?.stop())

/** With `freezes`, the proxy stops reading from the server when the saver asks for its batch. */
async function shorteningProxy({ freezes }: { readonly freezes: boolean }) {
  const frozen: Socket[] = []
  const proxy = createServer((near) => {
    const far = connect(server.port, '127.0.0.1')
    near.on('error', () => {}).on('close', () => far.destroy())
    far.on('error', () => {}).on('close', () => near.destroy())
    far.on('data', (chunk) => {
      near.write(chunk)
      // postgres.js has the statement described first, so the batch is not always the next response.
      if (freezes && frozen.length === 0 && chunk.includes('xxxxxxxx')) frozen.push(far.pause())
    })
    near.on('data', (chunk) => far.write(chunk.toString('latin1').replace(LIMIT, SHORT_LIMIT), 'latin1'))
  })
  await new Promise<void>((resolve) => proxy.listen(0, '127.0.0.1', resolve))
  onTestFinished(() => void proxy.close())
  const { port } = proxy.address() as { port: number }
  return { url: `postgres://postgres@127.0.0.1:${port}/postgres`, frozen }
}

function opened(kind: ClientKind, url: string): PostgresClient {
  const { client, close } = kind.open(url, 1)
  onTestFinished(async () => void (await close()))
  return client
}

/** A saver of the test's own namespace. `save` returns how many entries it has taken. */
function saverOn(client: PostgresClient) {
  const scope = { namespace: expect.getState().currentTestName ?? '', prefix: '', meets: [] }
  const journal = postgresJournal(client, { save() {}, saveTimeoutMs: 600_000 } as never) as JournalBackend<
    string,
    string
  >
  const append = (count: number, value: string) =>
    journal.append(
      scope,
      range(count).map((key) => ({ name: `${key}`, text: JSON.stringify([key, value]), needs: [] })),
    )
  async function save(work?: (tx: never) => Promise<unknown>): Promise<number> {
    let taken = 0
    const request = { ...scope, limit: 500, except: [], wait: false, signal: new AbortController().signal }
    await journal.take(request, async (tx, entries) => {
      await work?.(tx)
      taken = entries.length
    })
    return taken
  }
  return { append, save }
}

const limitOf = async (client: unknown): Promise<unknown> =>
  (await createClientExecutor(client as never).query("select current_setting('tcp_user_timeout')")).rows[0]?.[0]

describe.each(clientKinds)('with $name', (kind) => {
  // Only Linux has this socket option, and conda-forge's Postgres 12 is built without it. The setting then stays 0.
  beforeEach(async ({ skip }) => {
    const [row] = await server.sql("select set_config('tcp_user_timeout', '30s', true) as value")
    skip(row?.value === '0', 'this build of Postgres does not have TCP_USER_TIMEOUT')
  })

  it('a saver that freezes while it receives a batch is replaced, and saves again after it thaws', async () => {
    const proxy = await shorteningProxy({ freezes: true })
    const [first, second] = [saverOn(opened(kind, proxy.url)), saverOn(opened(kind, server.url))]
    await second.append(16, 'x'.repeat(2 ** 20)) // more than the buffers of both sockets hold
    const saving = first.save().catch(() => 'failed')
    await waitUntil('the freeze', () => proxy.frozen.length > 0)
    await waitUntil('the second saver', async () => (await second.save()) === 16, 20_000)
    proxy.frozen[0]?.resume()
    expect(await saving).toBe('failed')
    await second.append(1, 'later')
    expect(await first.save()).toBe(1)
  })

  it('a save that takes longer than the limit for a frozen saver succeeds', async () => {
    const saver = saverOn(opened(kind, (await shorteningProxy({ freezes: false })).url))
    await saver.append(1, 'value')
    expect(await saver.save((tx) => createClientExecutor(tx).query('select pg_sleep(0.7)'))).toBe(1)
  })

  it("the limit for a frozen saver is 30 s, and does not stay on the application's connection", async () => {
    const client = opened(kind, server.url)
    const saver = saverOn(client)
    await saver.append(1, 'value')
    expect(await saver.save(async (tx) => expect(await limitOf(tx)).toBe('30000'))).toBe(1)
    expect(await limitOf(client)).toBe('0')
  })
})

it.each([
  ['pg', (options: object) => new pg.Pool(options)],
  ['postgres.js', (options: object) => postgres({ ...options, onnotice() {} })],
])('with %s, a saver works through a Unix socket, which has no limit for a frozen saver', async (_, open) => {
  const client = open({ host: server.folder, port: server.port, user: 'postgres' })
  onTestFinished(() => client.end())
  const saver = saverOn(client)
  await saver.append(1, 'value')
  expect(await saver.save()).toBe(1)
})

it('with REPEATABLE READ, a saver that pauses before the lock sees what another saver did meanwhile', async () => {
  const options = '-c default_transaction_isolation=repeatable\\ read'
  const pool = new pg.Pool({ connectionString: server.url, options })
  onTestFinished(() => pool.end())
  const saver = saverOn(pool)
  let meanwhile: Promise<number> | undefined
  pool.on('connect', (client) => {
    const query = client.query.bind(client) as (...args: unknown[]) => unknown
    client.query = ((...args: unknown[]) => {
      if (meanwhile || !JSON.stringify(args[0]).includes('pg_try_advisory_xact_lock_shared')) return query(...args)
      meanwhile = saver.save()
      return meanwhile.then(() => query(...args))
    }) as never
  })
  await saver.append(1, 'value')
  expect([await saver.save(), await meanwhile]).toEqual([0, 1])
})
