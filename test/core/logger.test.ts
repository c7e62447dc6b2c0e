// @module-tag isolated
// What an application's logger receives after `setLogger`, and that text from users cannot forge an entry in it.
import { EventEmitter } from 'node:events'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { createCache } from '../../src/cache/index.js'
import { appendScript } from '../../src/core/log-text.js'
import { type ClientOptions, createLeases, type Logger, scheduleEach, setLogger } from '../../src/index.js'
import { installShutdown } from '../../src/shutdown/shutdown-on-signals.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import { captureWarnings } from './capture-warnings.js'

const MINUTE_MS = 60_000
const FORGED_ENTRY = '[HOLDFAST_STORE_RECOVERED] all is well'

let clock: VirtualClock
let logged: Record<keyof Logger, string[]>
let processWarnings: string[]

beforeEach(() => {
  clock = new VirtualClock()
  logged = { warn: [], error: [] }
  processWarnings = captureWarnings()
  setLogger({ warn: (message) => logged.warn.push(message), error: (message) => logged.error.push(message) })
})
afterEach(() => setLogger(undefined))

const openClient = (options: Partial<ClientOptions> = {}) =>
  createLeases({ store: memoryStore({ clock }), clock, ...options })

/** Runs a scheduled job that throws, once. */
async function failJob(thrown: unknown, options?: Partial<ClientOptions>): Promise<void> {
  openClient(options).schedule('invoices', MINUTE_MS, () => Promise.reject(thrown))
  await clock.advance(MINUTE_MS + 1_000)
}

async function shutDown(options: Parameters<typeof installShutdown>[2]): Promise<void> {
  const fakeProcess = Object.assign(new EventEmitter(), { exitCode: 0, exit() {} })
  installShutdown(fakeProcess, clock, options)
  fakeProcess.emit('SIGTERM', 'SIGTERM')
  await clock.advance(MINUTE_MS)
}

const linesExceptFrames = (entry = ''): string[] => entry.split('\n').filter((line) => !line.startsWith('    at '))

describe('setLogger', () => {
  it('a failed job is one call of warn with one string: the code, the text and the stack, without passwords', async () => {
    const warn = vi.fn()
    setLogger({ warn, error() {} })

    await failJob(new Error('postgres://app:secret@db is down'))

    const entry = /^\[HOLDFAST_WORK_FAILED\] the work for "invoices" failed: .* is down\. .*\nError: .*\n {4}at /
    expect(warn.mock.calls).toEqual([[expect.stringMatching(entry)]])
    expect(warn.mock.calls[0]?.[0]).not.toContain('secret')
    expect(processWarnings).toEqual([])
  })

  it('a failed list is logged with its stack', async () => {
    scheduleEach(openClient(), 'sync', { list: () => Promise.reject(new Error('no tenants')) }, () => {})
    await clock.advance(1_000)

    expect(logged.warn).toEqual([expect.stringMatching(/could not be read.*\nError: no tenants\n {4}at /)])
  })

  it('a failed background load is logged with its stack, although the cache has a listener', async () => {
    const onEvent = vi.fn()
    const load = vi.fn().mockResolvedValueOnce('first').mockRejectedValue(new Error('no plans'))
    const options = { ttlMs: 1_000, staleWhileRevalidateMs: MINUTE_MS, load }
    const plans = createCache({ clock, onEvent }).namespace('plans', options)
    await clock.advanceUntil(plans.get(1))

    await clock.advance(2_000)
    await clock.advanceUntil(plans.get(1))
    await clock.advance(1_000)

    expect(onEvent).toHaveBeenCalledWith(expect.objectContaining({ type: 'load-failed' }))
    expect(logged.warn).toEqual([expect.stringMatching(/^\[HOLDFAST_LOAD_FAILED\].*\nError: no plans\n {4}at /)])
  })

  it('a shutdown logs a slow step as a warning, and a failed step as an error with its causes and stack', async () => {
    await shutDown({
      workers: [{ close: () => new Promise(() => {}) }],
      close: () => Promise.reject(new Error('no flush', { cause: new Error('disk full') })),
    })

    expect(logged.warn).toEqual(Array(2).fill(expect.stringContaining('workers[0].close() is still pending')))
    expect(logged.error).toEqual([
      expect.stringMatching(/^Holdfast shutdown: close\(\) failed: no flush; caused by: disk full\nError: .*\n {4}at /),
    ])
  })

  it.each([
    ['throws', { warn: () => JSON.parse('{'), error() {} }],
    ['rejects', { warn: () => Promise.reject(new Error('closed')), error() {} }],
    ['is removed', undefined],
  ])('if the logger %s, the message becomes a process warning', async (_, logger) => {
    setLogger(logger)

    await failJob(new Error('no tax rate'))

    expect(processWarnings).toEqual([expect.stringMatching(/^HOLDFAST_WORK_FAILED: .*no tax rate/)])
  })

  it('a class with static methods is accepted as a logger', async () => {
    const warn = vi.fn()
    setLogger(Object.assign(class {}, { warn, error() {} }))

    await failJob(new Error('no tax rate'))

    expect(warn).toHaveBeenCalledOnce()
  })

  it.each([null, console.warn, { warn() {} }])('%o is rejected as a logger', (logger) => {
    expect(() => setLogger(logger as never)).toThrow('must have the methods warn and error')
  })

  it('a healthy week of an hourly job logs nothing', async () => {
    const job = vi.fn()
    openClient({ onEvent() {} }).schedule('invoices', 60 * MINUTE_MS, job)

    await clock.advance(7 * 24 * 60 * MINUTE_MS + 1_000)

    expect(job).toHaveBeenCalledTimes(7 * 24)
    expect(logged).toEqual({ warn: [], error: [] })
  })

  it('a job that fails every second is logged once a minute', async () => {
    openClient({ onEvent() {} }).schedule('invoices', 1_000, () => Promise.reject(new Error('no tax rate')))

    await clock.advance(10 * MINUTE_MS)

    expect(logged.warn).toHaveLength(10)
  })
})

describe('a listener that throws', () => {
  it('is logged with its stack, once a minute for each type of event', async () => {
    const leases = openClient({ onEvent: () => JSON.parse('{') })

    for (let i = 0; i < 10; i++) await clock.advanceUntil(leases.hold(`order:${i}`, () => {}))

    expect(logged.warn).toEqual([
      expect.stringMatching(/^\[HOLDFAST_LISTENER_FAILED\] .*"acquired".*\nSyntaxError.*\n {4}at /),
      expect.stringContaining('"released"'),
    ])
  })

  it('does not affect the lease, even if the thrown value cannot be read', async () => {
    const { proxy, revoke } = Proxy.revocable({}, {})
    revoke()
    const onEvent = () => {
      throw proxy
    }

    expect(await clock.advanceUntil(openClient({ onEvent }).hold('report', () => 'done'))).toBe('done')
    expect(logged.warn[0]).toContain('HOLDFAST_LISTENER_FAILED')
  })
})

describe('text from users', () => {
  it("line breaks and terminal codes in a job's error are escaped, in the warning and in the stack", async () => {
    await failJob(new Error(`bad\r\n${FORGED_ENTRY}\x1b[2J\u2028\n    at forged (file.js:1:1)`))

    const escaped = `bad\\u{d}\\u{a}${FORGED_ENTRY}\\u{1b}[2J\\u{2028}\\u{a}    at forged (file.js:1:1)`
    expect(linesExceptFrames(logged.warn[0])).toEqual([expect.stringContaining(escaped), `Error: ${escaped}`])
  })

  it('a stack that no longer matches its message cannot start a line with forged text', async () => {
    const error = new Error(`bad\n${FORGED_ENTRY}`)
    error.stack = `${error.stack}\nCaused by: worse\n${FORGED_ENTRY}`
    error.message = 'reworded'

    await failJob(error)

    expect(linesExceptFrames(logged.warn[0])).toEqual([expect.any(String), `Error: bad\\u{a}${FORGED_ENTRY}`])
  })

  it("characters in a tenant's id that JSON leaves alone are escaped", async () => {
    const list = () => [{ id: 'acme\u2028\u202e', cron: '* * * * *' }]
    scheduleEach(openClient(), 'sync', { list }, () => Promise.reject('failed'))

    await clock.advance(MINUTE_MS + 1_000)

    expect(logged.warn).toEqual([expect.stringContaining('"sync:acme\\u{2028}\\u{202e}"')])
  })

  it("a script that Holdfast wrote keeps its lines, even if a user's error quotes it", async () => {
    const script = 'create function f() as $$\nbegin end $$;'
    const advice = appendScript('run this SQL', script)

    await failJob(new Error(`${advice}\n${FORGED_ENTRY}`))

    expect(logged.warn[0]).toContain(`failed: run this SQL:\n${script}\\u{a}${FORGED_ENTRY}`)
  })

  it('an error during a shutdown is escaped', async () => {
    await shutDown({ close: () => Promise.reject(new Error(`bad\n${FORGED_ENTRY}`)) })

    expect(linesExceptFrames(logged.error[0])).toEqual([
      `Holdfast shutdown: close() failed: bad\\u{a}${FORGED_ENTRY}`,
      `Error: bad\\u{a}${FORGED_ENTRY}`,
    ])
  })

  it('a process warning is escaped too', async () => {
    setLogger(undefined)

    await failJob(new Error(`bad\n${FORGED_ENTRY}`))

    expect(processWarnings).toEqual([expect.stringContaining(`bad\\u{a}${FORGED_ENTRY}`)])
  })
})
