// A blue/green switchover retires the old primary with `default_transaction_read_only`, and then moves the address.
// Unlike a standby, the retired server accepts a write that overrides this setting.
import { mkdirSync, symlinkSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import type { JournalBackend } from '../../../../src/cache/write/journal.js'
import { once } from '../../../../src/idempotency/index.js'
import {
  type PostgresClient,
  postgresJournal,
  postgresRecords,
  postgresStore,
} from '../../../../src/stores/postgres/index.js'
import { tcpProxy } from '../../../../src/testing/proxy.js'
import { createWorkspace } from '../../../cli/harness.js'
import { runCliInProcess } from '../../../cli/in-process.js'
import { waitUntil } from '../../../servers/waiting.js'
import { type ClientKind, clientKinds, getClientKind } from '../clients.js'
import { acquireOrThrow, captureError, HOUR_MS, makeAcquireRequest, PostgresFixture, uniqueName } from '../harness.js'

const SETTING = 'default_transaction_read_only'
const REJECTED = { outcome: 'none', permanent: false, message: expect.stringContaining(SETTING) }

const blue = PostgresFixture.forSuite({ clock: true })
const green = PostgresFixture.forSuite()

/** Each feature returns a function that writes a row with this key to the feature's table. */
const FEATURES = {
  leases(client: PostgresClient) {
    const store = blue.closeAfterSuite(postgresStore(client, { listen: false }))
    return (key: string) => acquireOrThrow(store, key, key)
  },
  once(client: PostgresClient) {
    const records = blue.closeAfterSuite(postgresRecords(client))
    return (key: string) => once(records, { key, fingerprint: 'f' }, () => 'paid')
  },
  journal(client: PostgresClient) {
    const journal = postgresJournal(client, { save: async () => {} }) as JournalBackend<string, string>
    return (name: string) =>
      journal.append({ namespace: 'n', prefix: '', meets: [] }, [{ name, text: JSON.stringify([name, 1]), needs: [] }])
  },
}

beforeAll(async () => {
  for (const bench of [blue, green]) {
    const pool = bench.createPool()
    for (const feature of Object.values(FEATURES)) await feature(pool)('installs the table')
    await pool.query(`create role app login; create role strict login in role app; create role careful login in role app;
      grant all on all tables in schema public to app; grant all on all sequences in schema public to app;
      alter role strict set default_transaction_isolation = serializable`)
  }
})

async function isWritten({ server }: PostgresFixture, key: string): Promise<boolean> {
  const keys =
    'select key from holdfast_lease union select key from holdfast_record union select name from holdfast_journal'
  return (await server.sql(`select where $1 in (${keys})`, [key])).length > 0
}

/** Makes `target`, such as `system` or `role app`, read-only by default until the test ends. */
async function makeReadOnly(target: string): Promise<void> {
  const alter = async (change: string, value: string) => {
    if (target !== 'system') return void (await blue.server.sql(`begin read write; alter ${target} ${change}; commit`))
    await blue.server.sql(`alter system ${change}`)
    await blue.server.sql('select pg_reload_conf()')
    await waitUntil('the reload', async () => (await blue.server.sql(`show ${SETTING}`))[0]?.[SETTING] === value)
  }
  onTestFinished(() => alter(`reset ${SETTING}`, 'off'))
  await alter(`set ${SETTING} = on`, 'on')
}

let skippedSeconds = 0
/** Makes the open connections to the blue server old enough to be replaced. */
function ageConnections(): void {
  skippedSeconds += 5
  blue.server.setClock(skippedSeconds)
}

/** An address that leads to the blue server. `move` leaves its open connections there. */
async function newAddress(role = 'app') {
  const target = { port: blue.server.port }
  const proxy = blue.closeAfterSuite(await tcpProxy(target))
  const url = blue.urlThrough(proxy).replace('postgres@', `${role}@`)
  function move(): void {
    target.port = green.server.port
    ageConnections()
  }
  return { url, proxy, move }
}

function connect({ open }: ClientKind, url: string): PostgresClient {
  const { client, close } = open(url, 1)
  onTestFinished(async () => void (await close()))
  return client
}

describe.each(clientKinds)('with $name', (kind) => {
  it.each([
    ['leases', 'app'],
    ['leases', 'strict'],
    ['once', 'app'],
    ['journal', 'app'],
  ] as const)('%s of the role %s: a retired server gets no write, and the new primary does', async (feature, role) => {
    const { url, move } = await newAddress(role)
    const write = FEATURES[feature](connect(kind, url))
    const [before, during, after] = [uniqueName(), uniqueName(), uniqueName()]
    await write(before)
    await makeReadOnly('system')
    expect(await captureError(write(during))).toMatchObject(REJECTED)
    move()
    await write(after)
    const writtenTo = (bench: PostgresFixture) =>
      Promise.all([before, during, after].map((key) => isWritten(bench, key)))
    expect(await writtenTo(blue)).toEqual([true, false, false])
    expect(await writtenTo(green)).toEqual([false, false, true])
  })

  it('a read-only server renews no lease, and its rejections cause at most one login in five seconds', async () => {
    const startMs = performance.now()
    const { url, proxy } = await newAddress()
    const store = blue.createStore({ listen: false }, connect(kind, url))
    const key = uniqueName()
    await acquireOrThrow(store, key, 'a')
    await makeReadOnly('system')
    for (let round = 0; round < 3; round++) {
      expect(await captureError(store.renew([{ key, claim: 'a', ttlMs: HOUR_MS, last: true }]))).toMatchObject(REJECTED)
      expect(await captureError(store.acquire(makeAcquireRequest(uniqueName(), 'b')))).toMatchObject(REJECTED)
      expect(await store.inspect(key)).toMatchObject({ state: 'held' })
    }
    expect(proxy.counts.accepted).toBeLessThanOrEqual(1 + (performance.now() - startMs) / 5_000)
  })

  it.each(['role careful', 'role careful in database postgres', 'client', 'session'])(
    'the read-only default of the %s is overridden',
    async (source) => {
      if (source.startsWith('role')) await makeReadOnly(source)
      const { url } = await newAddress('careful')
      const client = connect(kind, source === 'client' ? `${url}?options=-c%20${SETTING}%3Don` : url)
      const set = `set ${SETTING} = on`
      if (source === 'session') await ('unsafe' in client ? client.unsafe(set) : client.query(set))
      for (const feature of [FEATURES.leases, FEATURES.once]) {
        const key = uniqueName()
        await feature(client)(key)
        expect(await isWritten(blue, key)).toBe(true)
      }
    },
  )
})

it.each(['system', 'database postgres', 'role all'])(
  'after `alter %s` has set a read-only default, the SQL in the error allows the writes of a running store',
  async (target) => {
    await makeReadOnly(target)
    const write = FEATURES.leases(connect(getClientKind('pg'), (await newAddress()).url))
    const key = uniqueName()
    const error = await captureError(write(key))
    expect(error).toMatchObject(REJECTED)
    onTestFinished(async () => void (await blue.server.sql('begin read write; alter role app reset all; commit')))
    await blue.server.sql(String(String(error).split('`')[1]).replace('ROLE', 'app'))
    ageConnections()
    await write(key)
    expect(await isWritten(blue, key)).toBe(true)
  },
)

describe.each(['pg', 'postgres'])('the command with the package %s', (driver) => {
  function project(url: string) {
    const at = createWorkspace()
    mkdirSync(at.file('node_modules'))
    const path = `node_modules/${driver}`
    symlinkSync(fileURLToPath(new URL(`../../../../${path}`, import.meta.url)), at.file(path))
    at.env.HOLDFAST_STORE = url
    return at
  }

  it('run exits with 69 on a retired server, and a waiting run gets its lease from the new primary', async () => {
    const { url, move } = await newAddress()
    const [at, key, store] = [project(url), uniqueName(), blue.createStore()]
    await acquireOrThrow(store, key, 'a')
    const waiting = at.start('run', key, '--wait', '1h', '--', 'true')
    await waitUntil('the waiter', async () => (await store.inspect(key))?.waiters.length)
    await makeReadOnly('system')
    expect(await runCliInProcess(at, 'run', uniqueName(), '--', 'true')).toMatchObject({
      code: 69,
      stderr: REJECTED.message,
    })
    move()
    expect(await waiting.exited).toMatchObject({ code: 0 })
    expect(await isWritten(green, key)).toBe(true)
  })

  it("doctor rates a role's read-only default as a note, and that of the server as a problem", async () => {
    const doctor = async (role: string) => {
      const { stdout } = await runCliInProcess(project((await newAddress(role)).url), 'doctor', '--json')
      const { findings } = JSON.parse(stdout) as { findings: { what: string }[] }
      return findings.filter(({ what }) => what === 'rights of this role' || what === SETTING)
    }
    await makeReadOnly('role careful')
    expect(await doctor('careful')).toMatchObject([{ level: 'ok' }, { level: 'note' }])
    await makeReadOnly('system')
    const advice = expect.stringContaining(`alter role ROLE set ${SETTING} = off`)
    expect(await doctor('app')).toMatchObject([{ what: SETTING, level: 'problem', advice }])
  })
})
