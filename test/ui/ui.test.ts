// What the web UI's server answers, in virtual time: history, problems, cost and protection.
import { describe, expect, it, vi } from 'vitest'
import { sleep } from '../../src/core/sleep.js'
import { createLeases, type LeaseStore, StoreError, scheduleEach } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { formatRoughDuration } from '../../src/tasks/health/format.js'
import { VirtualClock } from '../../src/testing/index.js'
import { StoreHistory } from '../../src/ui/history.js'
import { createUi } from '../../src/ui/index.js'
import { captureWarningsWithCode } from '../core/expected-warnings.js'
import { untilAborted } from '../tasks/cluster.js'
import { fetchKeyView, fetchListView, requestUi } from './requests.js'

function world(actions = false) {
  const clock = new VirtualClock()
  const store = memoryStore({ clock })
  const list = vi.fn(store.list)
  const inspect = vi.fn(store.inspect)
  const own = createLeases({ store: { ...store, list, inspect }, clock, prefix: 'shop/', onEvent() {} })
  const ui = createUi({ leases: own, actions })
  const pause = (ms: number) => sleep(clock, ms)
  /** A process. After `crash`, its calls get no answer. */
  const client = (holder: string) => {
    let isDown = false
    const call =
      (method: (...args: unknown[]) => unknown) =>
      (...args: unknown[]) =>
        isDown ? new Promise(() => {}) : method(...args)
    const calls = (['acquire', 'renew', 'release', 'withdraw'] as const).map((name) => [
      name,
      call(store[name] as never),
    ])
    const cut: LeaseStore = { ...store, ...Object.fromEntries(calls) }
    const leases = createLeases({ store: cut, clock, holder, prefix: 'shop/', closeStore: false, onEvent() {} })
    return Object.assign(leases, { crash: () => (isDown = true) })
  }
  /** Lets time pass with a browser open. Returns every problem that the web UI has shown meanwhile. */
  const watch = async (ms: number): Promise<string[]> => {
    const seen = new Set<string>()
    for (let leftMs = ms; leftMs > 0; leftMs -= 2_000) {
      await fetchListView(ui)
      await clock.advance(Math.min(leftMs, 2_000))
      for (const { name, key } of (await fetchListView(ui)).problems) seen.add(`${name} ${key}`)
    }
    return [...seen]
  }
  const endings = async (key: string) => (await fetchKeyView(ui, key)).row.terms.map(({ end }) => end?.how)
  return { clock, store, list, inspect, own, ui, client, watch, endings, pause }
}

describe('the history', () => {
  it('tells a release from a crash, a revocation and a lease that is meant to run out', async () => {
    const { client, watch, endings } = world()
    const [a, b] = [client('a'), client('b')]
    const [released] = await Promise.all([a.acquire('released'), b.acquire('crashed'), a.acquire('revoked')])
    await a.acquire('once', { renew: false })
    await a.hold('kept', { minHoldMs: 50_000 }, () => {})
    expect(await watch(20_000)).toEqual([])
    await released.release()
    await a.revoke('revoked')
    b.crash()
    expect(await watch(40_000)).toEqual([])
    const all = await Promise.all(['released', 'crashed', 'revoked', 'once', 'kept'].map(endings))
    expect(all).toEqual([['released'], ['stopped-renewing'], ['revoked'], ['expired'], ['expired']])
  })

  it('dates the terms of a leader that crashes and of one that stops to within one poll', async () => {
    const { clock, client, store, watch, ui } = world()
    const starts: number[] = []
    const [a, b] = [client('a'), client('b')]
    const lead: typeof untilAborted = (lease) => {
      starts.push(clock.wallMs())
      return untilAborted(lease)
    }
    a.elect('mailer', lead)
    await watch(20_000)
    const second = b.elect('mailer', lead)
    a.crash()
    const expiryMs = clock.wallMs() + Number((await store.inspect('shop/mailer'))?.remainingMs)
    await watch(50_300)
    const stopMs = clock.wallMs()
    await clock.advanceUntil(second.stop())
    await watch(4_000)
    const near = (ms: number) => expect.toSatisfy((shownMs: number) => Math.abs(shownMs - ms) < 1_000)
    expect((await fetchKeyView(ui, 'mailer')).row.terms).toMatchObject([
      { startMs: starts[0], end: { how: 'stopped-renewing', atMs: near(expiryMs) } },
      { startMs: near(Number(starts[1])), end: { how: 'released', atMs: near(stopMs) } },
    ])
  })

  it('counts holders between two polls, and does not guess after a time without polls', async () => {
    const { clock, client, watch, ui, endings } = world()
    const a = client('a')
    const first = await a.acquire('key')
    await watch(2_000)
    await first.release()
    for (let i = 0; i < 12; i++) await a.hold('key', () => {})
    const last = await a.acquire('key')
    await watch(2_000)
    expect((await fetchKeyView(ui, 'key')).row.terms.map(({ unseen }) => unseen)).toEqual([0, 12])
    await clock.advance(3_700_000)
    await last.release()
    await clock.advance(60_000)
    expect(await endings('key')).toEqual(['released', 'unknown'])
  })

  it('ignores a listing that is older than the last inspection of a key', async () => {
    const { store } = world()
    await store.acquire({ key: 'k', claim: 'c', holder: 'a', ttlMs: 30_000 })
    const history = new StoreHistory()
    history.observe('k', Object(await store.inspect('k')), 2_000)
    history.observe('k', undefined, 1_000)
    expect(history.keys.get('k')?.openTerms).toMatchObject([{ holder: 'a' }])
  })

  it('keeps 200 holders a key, 50,000 in all, and none for more than a day', async () => {
    const store = memoryStore()
    await store.acquire({ key: 'k', claim: 'c', holder: 'a', ttlMs: 30_000 })
    const record = Object(await store.inspect('k'))
    const history = new StoreHistory()
    const count = () => [...history.keys.values()].reduce((sum, { terms }) => sum + terms.length, 0)
    for (let token = 1; token <= 300; token++) history.observe('one', { ...record, token }, token)
    expect(count()).toBe(200)
    for (let i = 0; i < 60_000; i++) {
      history.observe(`key:${i}`, record, 1_000 + i)
      history.observe(`key:${i}`, undefined, 1_001 + i)
    }
    history.finishListing(new Set(), 100_000)
    expect(count()).toBe(50_000)
    history.finishListing(new Set(), 86_600_000)
    expect(history.keys.size).toBe(0)
  })
})

describe('problems', () => {
  it('a key is stuck after 5 minutes of callers that come and give up, but a standby and a busy key never are', async () => {
    const { client, watch, ui, pause } = world()
    const [a, b] = [client('a'), client('b')]
    await a.acquire('invoice:42')
    const repeat = async (call: () => Promise<unknown>) => {
      for (;;) await call().catch(() => pause(3_000))
    }
    void repeat(() => b.acquire('invoice:42'))
    for (const each of [a, b]) {
      each.elect('mailer', untilAborted)
      void repeat(() => each.hold('busy', { waitMs: 60_000 }, () => pause(20_000)))
    }
    expect(await watch(296_000)).toEqual([])
    expect(await watch(30_000)).toEqual(['Key stuck invoice:42'])
    expect((await fetchListView(ui)).counts).toEqual({ lease: 2, leader: 1, schedule: 0, partition: 0 })
  })

  it('an election has no leader after a minute, and one whose leaders return keeps changing', async () => {
    const { client, watch, pause, ui } = world()
    const task = client('a').elect('mailer', { meta: 'address' }, untilAborted)
    await watch(4_000)
    expect((await fetchKeyView(ui, 'mailer')).lease?.meta).toBe('"address"')
    await task.stop()
    expect(await watch(56_000)).toEqual([])
    expect(await watch(6_000)).toEqual(['No leader mailer'])
    client('c').elect('broken', () => Promise.reject(new Error('no')))
    client('b').elect('flapping', () => pause(5_000))
    expect(await watch(70_000)).toEqual(expect.arrayContaining(['No leader broken', 'Leader keeps changing flapping']))
  })

  it('partitions that have had no owner for a minute are counted', async () => {
    const { client, watch, ui } = world()
    const a = client('a')
    a.partition('orders', { count: 4 }, untilAborted)
    await watch(20_000)
    a.crash()
    await watch(100_000)
    const detail = 'No owner: 4 of 4 partitions. No process is running these partitions.'
    expect((await fetchListView(ui)).problems).toContainEqual({ name: 'No owner', key: 'orders', detail })
  })

  it('a free key that no listing has shown names its last holder, with one inspection for 50 browsers', async () => {
    const { client, ui, inspect } = world()
    await client('a').hold('mailer', () => {})
    const views = await Promise.all(Array.from({ length: 50 }, () => fetchKeyView(ui, 'mailer')))
    expect(new Set(views.map(({ lastHolder }) => lastHolder))).toEqual(new Set(['a']))
    expect(inspect).toHaveBeenCalledTimes(1)
  })

  it("a leader's late renewal is a problem while it lasts, and stays in the history of any key", async () => {
    const { client, watch, ui } = world()
    const a = client('a')
    a.elect('mailer', untilAborted)
    await a.acquire('import')
    expect(await watch(20_000)).toEqual([])
    a.crash()
    expect(await watch(20_000)).toEqual(['Renewals late mailer'])
    expect((await fetchKeyView(ui, 'import')).row.terms[0]?.unrenewedMs).toBeGreaterThan(22_500)
  })

  it('a schedule shows its last and next run, and a missed one after a minute', async () => {
    const { client, watch, ui, pause } = world()
    const a = client('a')
    a.schedule('report', 60_000, () => pause(3_000))
    expect(await watch(130_000)).toEqual([])
    const { rows, nowMs } = await fetchListView(ui)
    expect(rows).toMatchObject([
      { key: 'report', kind: 'schedule', schedule: { lastRun: { holder: 'a', durationMs: 3_000, outcome: 'ok' } } },
    ])
    a.crash()
    expect(await watch((rows[0]?.schedule?.nextMs ?? 0) - nowMs + 64_000)).toEqual(['Run missed report'])
    expect((await fetchListView(ui)).problems[0]).not.toHaveProperty('command')
  })

  it('a run that fails, hangs or is cut off is named', async () => {
    const { client, watch, ui, pause } = world()
    const [a, b] = [client('a'), client('b')]
    a.schedule('fails', 60_000, () => Promise.reject(new Error('no')))
    a.schedule('hangs', 60_000, () => pause(999_000))
    b.schedule('dies', 60_000, () => {
      b.crash()
      return pause(999_000)
    })
    const details = async () => (await fetchListView(ui)).problems.map(({ key, detail }) => `${key}: ${detail}`)
    await watch(100_000)
    expect(await details()).toEqual([
      expect.stringMatching(/^dies: The last run was interrupted on b/),
      'fails: The last run failed on a: Error: no',
    ])
    await watch(90_000)
    expect(await details()).toContainEqual(
      expect.stringMatching(/^hangs: A run was due \d+ s ago, but the previous run is still in progress on a/),
    )
    const hung = (await fetchListView(ui)).problems.find(({ key }) => key === 'hangs')
    expect(hung?.command).toMatch(/^holdfast run-now shop\/hangs --scheduled-for \S+Z$/)
    const { task, row } = await fetchKeyView(ui, 'fails')
    expect(row.terms).toHaveLength(3)
    expect(task).toMatchObject({ failuresInARow: 3, runs: Array(3).fill({ outcome: 'failed', error: 'Error: no' }) })
  })

  it('a term keeps the outcome of its run after the store has dropped that run', async () => {
    const { client, watch, ui, pause } = world()
    let runs = 0
    client('a').schedule('report', 10_000, async () => {
      await pause(3_000)
      if (++runs === 2) throw new Error('no')
    })
    await watch(166_000)
    const outcomes = (await fetchKeyView(ui, 'report')).row.terms.map(({ run }) => run?.outcome)
    expect(outcomes).toEqual(['ok', 'failed', ...Array(14).fill('ok')])
  })

  it('runs that start within a second of each other have one term each, with their own outcome', async () => {
    const { client, watch, ui, pause } = world()
    let runs = 0
    client('a').schedule('report', 400, async () => {
      await pause(300)
      if (++runs === 6) throw new Error('no')
    })
    await watch(3_100)
    const { row, task } = await fetchKeyView(ui, 'report')
    const recorded = task?.kind === 'schedule' ? task.runs.map(({ outcome }) => outcome).reverse() : []
    expect(recorded).toContain('failed')
    expect(row.terms.map(({ run }) => run?.outcome)).toEqual(recorded)
  })

  it('the permits of a set are never stuck, and a removed entry is marked and has no problem', async () => {
    const warnings = captureWarningsWithCode('HOLDFAST_LIST_EMPTY')
    const { client, watch, ui, clock } = world()
    const list = () => [1, 2].map((id) => ({ id, cron: '1 * * * *' }))
    for (const name of ['a', 'b']) scheduleEach(client(name), 'slow', { list, limit: 1 }, untilAborted)
    let entries = [{ id: 1, cron: '* * * * *' }]
    const set = scheduleEach(client('c'), 'sync', { list: () => entries }, () => Promise.reject(new Error('no')))
    await clock.advance(400_000)
    expect(await watch(4_000)).toEqual(['Run failed sync:1'])
    entries = []
    await clock.advanceUntil(set.refresh())
    await clock.advance(5_000)
    expect(await watch(4_000)).toEqual([])
    expect((await fetchKeyView(ui, 'sync:1')).row.schedule).toMatchObject({ isRemoved: true })
    expect((await fetchKeyView(ui, 'slow#permits')).row).toMatchObject({ waiting: { count: 1 }, problems: [] })
    expect(warnings).toEqual([expect.stringContaining('the set "sync" is empty')])
  })

  it('a store that does not respond is the only problem within 10 s, and the rows stay', async () => {
    const { client, watch, ui, list, inspect, clock } = world()
    await client('a').acquire('key')
    await watch(2_000)
    inspect.mockImplementation(() => new Promise(() => {}))
    list.mockImplementation(async function* () {
      yield await new Promise<never>(() => {})
    })
    await clock.advance(10_000)
    const view = await clock.advanceUntil(fetchListView(ui))
    expect(view).toMatchObject({ problems: [{ name: 'Store down' }], rows: [{ key: 'key' }] })
  })
})

describe('the cost for the store', () => {
  it('is nothing before the first visit, the same for 50 browsers as for one, and nothing an hour after the last', async () => {
    const { clock, list, ui, watch } = world()
    await clock.advance(60_000)
    expect(list).toHaveBeenCalledTimes(0)
    await watch(20_000)
    expect(list).toHaveBeenCalledTimes(21)
    for (let i = 0; i < 40; i++) {
      await clock.advance(500)
      await Promise.all(
        Array.from({ length: 50 }, (_, n) => (n % 2 ? fetchListView(ui) : fetchKeyView(ui, `key:${n}`))),
      )
    }
    expect(list).toHaveBeenCalledTimes(41)
    await clock.advance(3_700_000)
    expect(list.mock.calls.length).toBeLessThan(420)
    list.mockClear()
    await clock.advance(600_000)
    expect(list).toHaveBeenCalledTimes(0)
  })

  it('is 5 % of the time if listings are slow, while one key stays current', async () => {
    const { clock, store, list, ui, client, pause } = world()
    list.mockImplementation(async function* (options) {
      await pause(500)
      yield* store.list(options)
    })
    for (let i = 0; i < 102; i++) await Promise.all([fetchListView(ui), clock.advance(1_000)])
    expect(list).toHaveBeenCalledTimes(3 + 9)
    await client('a').acquire('new')
    expect((await fetchListView(ui)).rows).toEqual([])
    expect((await fetchKeyView(ui, 'new')).row.holders).toMatchObject([{ holder: 'a' }])
  })
})

it('the first listing starts with the request for the page, and its first 1,000 keys are shown before it ends', async () => {
  const { clock, store, list, ui, pause } = world()
  for (let i = 0; i < 1_200; i++) await store.acquire({ key: `shop/${i}`, claim: `c${i}`, holder: 'a', ttlMs: 30_000 })
  list.mockImplementation(async function* (options) {
    let count = 0
    for await (const record of store.list(options)) {
      if (count++ % 100 === 0 && count > 1_000) await pause(500)
      yield record
    }
  })
  await requestUi(ui, {}, { headers: { 'sec-fetch-site': 'cross-site' } })
  expect(list).toHaveBeenCalledTimes(0)
  await requestUi(ui, {})
  expect(list).toHaveBeenCalledTimes(1)
  const state = async () => {
    const { polledMs, matches } = await fetchListView(ui)
    await clock.advance(500)
    return `${matches} ${polledMs === undefined ? 'so far' : 'in all'}`
  }
  expect([await state(), await state(), await state()]).toEqual(['1000 so far', '1100 so far', '1200 in all'])
})

it('the list has the first 100 keys of the prefix, and finds others by key or process', async () => {
  const { client, store, ui } = world()
  await store.acquire({ key: 'neighbour/key', claim: 'c', holder: 'x', ttlMs: 30_000 })
  const a = client('a')
  for (let i = 0; i < 150; i++) await a.acquire(`invoice#${i}`)
  await client('Web-7').acquire('zebra')
  const all = await fetchListView(ui)
  expect([all.rows.length, all.matches]).toEqual([100, 151])
  for (const search of ['ZEB', 'web-7'])
    expect((await fetchListView(ui, { search })).rows).toMatchObject([{ key: 'zebra' }])
})

it('the list leaves out a key that is only the prefix, and a search also finds keys that were released', async () => {
  const { client, store, ui, watch } = world()
  await store.acquire({ key: 'shop/', claim: 'c', holder: 'x', ttlMs: 30_000 })
  const lease = await client('a').acquire('invoice:1')
  await watch(2_000)
  await lease.release()
  await watch(2_000)
  expect((await fetchListView(ui)).rows).toEqual([])
  expect((await fetchListView(ui, { search: 'invoice' })).rows).toMatchObject([{ key: 'invoice:1', holders: [] }])
})

it('a key is still shown if its inspection fails, and unknown data is not found', async () => {
  const { ui, inspect } = world()
  inspect.mockRejectedValue(new StoreError('down', { outcome: 'none' }))
  expect((await fetchKeyView(ui, 'key')).row).toMatchObject({ key: 'key', holders: [] })
  expect(inspect).toHaveBeenCalled()
  expect((await requestUi(ui, { data: 'other' })).status).toBe(404)
})

it('a response that a timeout middleware has sent meanwhile is left alone', async () => {
  const { clock, ui } = world()
  const response = () => ({ statusCode: 503, headersSent: false, setHeader: vi.fn(), end: vi.fn() })
  const [sent, open] = [response(), response()]
  for (const each of [sent, open]) ui({ url: '/?data=list', headers: {} }, each)
  sent.headersSent = true
  await clock.advance(2_000)
  expect([sent.statusCode, sent.end.mock.calls, open.statusCode]).toEqual([503, [], 200])
})

it("if another middleware's hook throws while the page is sent, only that response is destroyed", async () => {
  const [{ clock, ui }, error] = [world(), new Error('the session cannot be saved')]
  const end = () => {
    throw error
  }
  const response = { statusCode: 200, headersSent: false, setHeader: vi.fn(), end, destroy: vi.fn() }
  ui({ url: '/?data=list', headers: {} }, response)
  await clock.advance(2_000)
  expect(response.destroy.mock.calls).toEqual([[error]])
})

it.each([
  [7_199_000, '119 min'],
  [7_200_000, '2 h'],
  [172_799_000, '47 h'],
  [172_800_000, '2 days'],
])('%i ms are shown as %s', (ms, text) => {
  expect(formatRoughDuration(ms)).toBe(text)
})

describe('protection', () => {
  const STOP = { 'x-holdfast-action': 'stop' }
  const FREE = { 'x-holdfast-action': 'free' }

  it.each([
    ['without actions', false, 'POST', FREE, 403],
    ['without the header, as from a form', true, 'POST', {}, 403],
    ['from another site', true, 'POST', { ...FREE, 'sec-fetch-site': 'cross-site' }, 403],
    ['from a sibling domain', true, 'POST', { ...FREE, 'sec-fetch-site': 'same-site' }, 403],
    ['from another origin over plain HTTP', true, 'POST', { ...FREE, origin: 'http://other.test' }, 403],
    ['as GET', true, 'GET', FREE, 200],
    ['as DELETE', true, 'DELETE', FREE, 405],
    ['with an unknown name', true, 'POST', { 'x-holdfast-action': 'drop' }, 400],
  ])('an action %s changes nothing', async (_, actions, method, headers, status) => {
    const { client, ui, own } = world(actions)
    const { token } = await client('a').acquire('key')
    expect((await requestUi(ui, { key: 'key', token: String(token) }, { method, headers })).status).toBe(status)
    expect(await own.inspect('key')).toMatchObject({ holders: [{ token }], stopping: false })
    expect((await fetchKeyView(ui, 'key')).hasActions).toBe(actions)
  })

  it.each([
    ['without actions', false, {}],
    ['from another site', true, { 'sec-fetch-site': 'cross-site' }],
  ])('a request to run, pause or forget %s changes nothing', async (_, actions, more) => {
    const { client, ui, watch } = world(actions)
    client('a').schedule('report', 3_600_000, () => {})
    await watch(2_000)
    for (const action of ['runNow', 'retry', 'pause', 'resume', 'forget']) {
      const headers = { 'x-holdfast-action': action, ...more }
      expect((await requestUi(ui, { key: 'report' }, { method: 'POST', headers })).status).toBe(403)
    }
    await watch(2_000)
    expect(Object.keys((await fetchKeyView(ui, 'report')).row.schedule ?? {})).toEqual(['pattern', 'nextMs'])
  })

  it('a schedule is paused, run and resumed, and forgotten only when no process has it', async () => {
    const { client, ui, watch, clock } = world(true)
    const post = async (action: string, key = 'report') => {
      const init = { method: 'POST', headers: { 'x-holdfast-action': action } }
      const response = await clock.advanceUntil(requestUi(ui, { key }, init))
      return response.ok ? response.json() : response.status
    }
    const shown = async () => (await fetchListView(ui)).rows[0]?.schedule
    const task = client('a').schedule('report', 3_600_000, () => {})
    await watch(2_000)
    expect([await post('pause'), await post('pause')]).toEqual([{ isDone: true }, { isDone: false }])
    expect(await shown()).toHaveProperty('pausedMs')
    await post('runNow')
    expect(await shown()).toHaveProperty('requestedMs')
    expect(await watch(30_000)).toEqual([])
    await post('resume')
    expect(await shown()).toEqual({
      pattern: 'every 1 h',
      nextMs: expect.any(Number),
      lastRun: expect.objectContaining({ isRequested: true }),
    })
    expect([await post('forget'), await post('pause', 'other')]).toEqual([409, 400])
    await task.stop()
    expect([await post('forget'), await shown()]).toEqual([{ isDone: true }, undefined])
  })

  it('the retry action repeats a failed run with its time, and does nothing after a success', async () => {
    const { client, ui, watch, clock } = world(true)
    const init = { method: 'POST', headers: { 'x-holdfast-action': 'retry' } }
    const retry = async () => (await clock.advanceUntil(requestUi(ui, { key: 'report' }, init))).json()
    const shown = async () => (await fetchListView(ui)).rows[0]?.schedule
    const times: number[] = []
    client('a').schedule('report', 120_000, ({ scheduledFor }) => {
      if (times.push(scheduledFor.getTime()) === 1) throw new Error('the disk is full')
    })
    while (times.length === 0) await watch(2_000)
    await watch(4_000)
    expect(await shown()).toMatchObject({ retryableMs: times[0] })
    expect(await retry()).toEqual({ isDone: true })
    expect(await shown()).toMatchObject({ retryMs: times[0] })
    await watch(30_000)
    expect(times).toEqual([times[0], times[0]])
    expect(await shown()).toMatchObject({ lastRun: { outcome: 'ok', isRetry: true } })
    expect(await retry()).toEqual({ isDone: false })
  })

  it('an action concerns only the holder that the user saw, and never the record of a schedule', async () => {
    const { client, ui, own, store, watch } = world(true)
    const a = client('a')
    const post = async (key: string, token: unknown, headers: object) =>
      (
        await requestUi(
          ui,
          { key, token: String(token) },
          { method: 'POST', headers: { ...headers, origin: 'http://app.test' } },
        )
      ).json()
    const seen = await a.hold('key', ({ token }) => token)
    const { token } = await a.acquire('key')
    expect(await post('key', seen, FREE)).toEqual({ isDone: false })
    expect(await post('key', token, STOP)).toEqual({ isDone: true })
    expect(await own.inspect('key')).toMatchObject({ holders: [{ token }], stopping: true })
    expect(await post('key', token, FREE)).toEqual({ isDone: true })
    expect((await own.inspect('key')).holders).toEqual([])
    a.schedule('report', 1_000, () => {})
    await watch(2_500)
    expect(await post('report#last', (await store.inspect('shop/report#last'))?.token, FREE)).toEqual({ isDone: false })
  })

  it('no claim and no password reaches the browser, and no data reaches another site', async () => {
    const { client, ui, list, clock } = world()
    const meta = {
      url: 'postgres://app:hunter2@db/app',
      login: { password: 'hunter2' },
      accessToken: 'hunter2',
      'Set-Cookie': ['hunter2'],
      session_id: 'hunter2',
      fencingToken: 4711,
    }
    const leases = await Promise.all(['a', 'b'].map((name) => client(name).acquire('key', { meta, limit: 2 })))
    const answers = JSON.stringify([await fetchListView(ui), await fetchKeyView(ui, 'key')])
    expect(answers).toContain('postgres://app:***@db/app')
    expect(answers).toContain('4711')
    for (const secret of ['hunter2', ...leases.map(({ grant }) => grant.claim)]) expect(answers).not.toContain(secret)
    list.mockImplementation(() => {
      throw new StoreError('cannot reach redis://:hunter2@db', { outcome: 'none' })
    })
    await clock.advance(2_000)
    expect(await fetchListView(ui)).toMatchObject({
      error: expect.stringContaining('redis://:***@db'),
      rows: [{ key: 'key' }],
    })
    expect((await requestUi(ui, { data: 'list' }, { headers: { 'sec-fetch-site': 'cross-site' } })).status).toBe(403)
  })

  it('wrong options and an invalid key are named', async () => {
    const { ui, own } = world()
    expect(() => createUi({ leases: {} as never })).toThrow(/leases must be made by createLeases/)
    expect(() => createUi({ leases: own, actions: 'false' as never })).toThrow(/actions/)
    const answer = await requestUi(ui, { data: 'key', key: '' })
    expect([answer.status, await answer.text()]).toEqual([400, expect.stringContaining('must not be empty')])
  })
})
