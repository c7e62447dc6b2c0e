// @module-tag isolated
// Covers the order, timeouts and exit codes of the graceful shutdown, with a fake process and a virtual clock. The
// expected times follow from its steps (see src/shutdown/shutdown-on-signals.ts), which by default have 25 s in all:
//
// 1. Close the server and the workers (10 s).
// 2. Call `leases.close()`, which aborts the jobs and waits `drainMs` for them (10 s).
// 3. Wait for step 1 again (2 s), and then cut the connections.
// 4. Call the application's `close` (the remaining time), and exit.
//
// The "reserve" is the last fifth of `timeoutMs`, at most 5 s, which steps 1 and 2 leave for the others.
import { EventEmitter, once } from 'node:events'
import { createServer } from 'node:http'
import express from 'express'
import fastify from 'fastify'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { createLeases, type ShutdownOptions } from '../../src/index.js'
import { installShutdown } from '../../src/shutdown/shutdown-on-signals.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'

const hang = () => new Promise<void>(() => {})

afterEach(() => void vi.restoreAllMocks())

function createFixture(drainMs?: number) {
  const clock = new VirtualClock({ monoMs: 0 })
  const store = memoryStore({ clock })
  const leases = createLeases({ store, clock, drainMs })
  const timeline: string[] = []
  const record = (event: string) => void timeline.push(`${event} at ${clock.monoMs()}`)
  const fakeProcess = Object.assign(new EventEmitter(), {
    exitCode: 0,
    exit: (): void => record(`exit ${fakeProcess.exitCode}`),
  })
  const consoleError = vi.spyOn(console, 'error').mockImplementation(() => {})

  return {
    clock,
    store,
    leases,
    fakeProcess,
    record,
    loggedErrors: () => consoleError.mock.calls.map((parts) => parts.join(' ').replace('Holdfast shutdown: ', '')),
    install: (options: ShutdownOptions = {}) =>
      installShutdown(fakeProcess, clock, { leases, close: () => record('close'), ...options }),
    hangingClose() {
      record('close')
      return hang()
    },
    /** Takes a lease that is never released, and records when it is aborted. */
    async startHungJob() {
      const { signal } = await leases.acquire('hung')
      signal.addEventListener('abort', () => record('abort'))
    },
    /** Sends the signal, outwaits every timeout, and returns the timeline, such as `close at 0, exit 0 at 0`. */
    async shutDown(signal = 'SIGTERM') {
      fakeProcess.emit(signal)
      await clock.advance(700_000)
      return timeline.join(', ')
    },
  }
}

describe('timeouts', () => {
  it.each(['SIGINT', 'SIGTERM'])('an idle program exits immediately and silently at %s', async (signal) => {
    const { install, shutDown, loggedErrors } = createFixture()
    install()

    expect(await shutDown(signal)).toBe('close at 0, exit 0 at 0')
    expect(loggedErrors()).toEqual([])
  })

  // Step 1 gets the time that drainMs and the reserve leave, but at least the lesser of 10 s and 40% of timeoutMs.
  it.each([
    [undefined, undefined, 'abort at 10000, close at 22000, exit 1 at 25000'],
    [undefined, 9_000, 'abort at 3600, close at 7920, exit 1 at 9000'],
    [undefined, 120_000, 'abort at 105000, close at 117000, exit 1 at 120000'],
    [600_000, undefined, 'abort at 10000, close at 612000, exit 1 at 615000'],
    [600_000, 60_000, 'abort at 10000, close at 57000, exit 1 at 60000'],
  ])('with drainMs %s and timeoutMs %s, and every step hanging: %s', async (drainMs, timeoutMs, expectedTimeline) => {
    const { install, shutDown, startHungJob, hangingClose } = createFixture(drainMs)
    await startHungJob()
    install({ workers: [{ close: hang }], close: hangingClose, timeoutMs })

    expect(await shutDown()).toBe(expectedTimeline)
  })

  it('without leases, a hanging close gets 25 seconds', async () => {
    const { install, shutDown, loggedErrors } = createFixture()
    install({ leases: undefined, close: hang })

    expect(await shutDown()).toBe('exit 1 at 25000')
    expect(loggedErrors()).toEqual(['close() is still pending after a wait of 25 s'])
  })

  it('once a job has outlived drainMs and lost its lease, a long timeoutMs is cut to the reserve', async () => {
    const { install, shutDown, startHungJob, hangingClose } = createFixture()
    await startHungJob()
    install({ close: hangingClose, timeoutMs: 120_000 })

    expect(await shutDown()).toBe('abort at 0, close at 10000, exit 1 at 15000')
  })

  it('a client that is already closing with a longer drainMs leaves time for close', async () => {
    const { install, shutDown, startHungJob, leases } = createFixture()
    await startHungJob()
    leases.close({ drainMs: 600_000 }).catch(() => {})
    install({ workers: [{ close: hang }] })

    // Step 2 times out at 22.5 s, and step 3 then takes half of the remaining 2.5 s.
    expect(await shutDown()).toBe('abort at 0, close at 23750, exit 1 at 23750')
  })

  it('a store that hangs while it closes does not fail the shutdown', async () => {
    const { install, shutDown, store } = createFixture()
    store.close = hang
    install()

    // The client stops waiting for its store before step 2 times out.
    expect(await shutDown()).toBe('close at 12000, exit 0 at 12000')
  })

  it('after the event loop was blocked beyond timeoutMs, the client still closes', async () => {
    const { install, shutDown, clock, leases } = createFixture()
    install({ workers: [{ close: () => clock.block(30_000) }] })

    expect(await shutDown()).toBe('close at 30000, exit 0 at 30000')
    await expect(leases.acquire('late')).rejects.toMatchObject({ code: 'CLOSED' })
  })
})

describe('workers and the server', () => {
  it('a slow worker is logged, connections are cut before close, and the exit code stays 0', async () => {
    const { install, shutDown, loggedErrors, record } = createFixture()
    const server = Object.assign(createServer(), { closeAllConnections: () => record('cut') })
    install({ server, workers: [{ close() {} }, { close: hang }] })

    expect(await shutDown()).toBe('cut at 12000, close at 12000, exit 0 at 12000')
    expect(loggedErrors()).toEqual([
      'workers[1].close() is still pending after a wait of 10 s; the shutdown continues',
      'workers[1].close() is still pending after a wait of 2 s; its work will be cut off',
    ])
  })

  it('a worker that is added after the installation can take a lock, and record that its job was aborted', async () => {
    const { install, shutDown, leases, clock, record } = createFixture()
    const workers = new Set<{ close(): unknown }>()
    install({ workers })
    workers.add({
      async close() {
        await leases.hold('job', ({ signal }) => once(signal, 'abort'))
        await new Promise<void>((resolve) => clock.setTimer(500, resolve))
        record('recorded')
      },
    })

    // Step 2 aborts the job at 10 s, and step 3 waits for the worker.
    expect(await shutDown()).toBe('recorded at 10500, close at 10500, exit 0 at 10500')
  })

  it('a schedule still starts runs while a worker closes', async () => {
    const { install, shutDown, leases } = createFixture()
    const firstRun = new Promise((resolve) => leases.schedule('tick', 1_000, { maxLateMs: 0 }, resolve))
    install({ workers: [{ close: () => firstRun }] })

    // Without a run, the worker would hang, and close would start only at 12 s.
    expect(await shutDown()).toMatch(/^close at \d{4}, exit 0/)
  })

  it('an iterable of workers is read only at the signal, and its error stops no later step', async () => {
    const { install, shutDown, loggedErrors } = createFixture()
    function* workers() {
      yield { close() {} }
      throw new Error('broken')
    }
    install({ workers: workers() })

    expect(await shutDown()).toBe('close at 0, exit 1 at 0')
    expect(loggedErrors()).toEqual([expect.stringMatching(/^reading workers failed: broken\nError: broken\n {4}at /)])
  })
})

describe('sockets that are still open when close starts', () => {
  /** A hung worker delays `close` until 12 s. The socket has read a byte, so it is not destroyed as unused. */
  function installWithSocket(options: ShutdownOptions) {
    const fixture = createFixture()
    const server = createServer()
    const socket = Object.assign(new EventEmitter(), { bytesRead: 1, destroy: () => fixture.record('destroy') })
    fixture.install({ server: server.removeAllListeners('connection'), workers: [{ close: hang }], ...options })
    server.emit('connection', socket)
    return fixture
  }

  it('an open socket is destroyed when close has used half of its time', async () => {
    expect(await installWithSocket({ close: hang }).shutDown()).toBe('destroy at 18500, exit 1 at 25000')
  })

  it('an open socket is not destroyed if close finishes within half of its time', async () => {
    expect(await installWithSocket({}).shutDown()).toBe('close at 12000, exit 0 at 12000')
  })
})

describe('uncaught errors', () => {
  it('uncaught errors are caught only in steps 2 to 4, so that a failing exit listener ends the process', async () => {
    const { install, shutDown, fakeProcess, leases } = createFixture()
    const listenerCounts: number[] = []
    const countListeners = async () => void listenerCounts.push(fakeProcess.listenerCount('uncaughtException'))
    leases.close = countListeners
    fakeProcess.exit = countListeners
    install({ workers: [{ close: countListeners }], close: countListeners })

    await shutDown()

    // In order: the worker's close, leases.close, the application's close, and the exit.
    expect(listenerCounts).toEqual([0, 1, 1, 0])
  })

  it('a program with its own listener for uncaught errors keeps its exit code', async () => {
    const { install, shutDown, fakeProcess, loggedErrors } = createFixture()
    install({ close: () => fakeProcess.emit('uncaughtException', new Error('broken')) })
    fakeProcess.on('uncaughtException', () => {})

    expect(await shutDown()).toBe('exit 0 at 0')
    expect(loggedErrors()).toEqual([])
  })

  it.each([Error, String])('only ten uncaught errors are logged, without their passwords (%o)', async (createError) => {
    const { install, shutDown, fakeProcess, loggedErrors } = createFixture()
    install({
      close() {
        for (let i = 0; i < 11; i++) fakeProcess.emit('uncaughtException', createError('postgres://app:secret@db.test'))
      },
    })

    expect(await shutDown()).toBe('exit 1 at 0')
    expect(loggedErrors()).toEqual(Array(10).fill(expect.stringContaining('postgres://app:***@db.test')))
  })
})

it('if timeoutMs interrupts a job, the error and the warning name both drainMs and timeoutMs', async () => {
  const { install, shutDown, clock, store, loggedErrors } = createFixture()
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const leases = createLeases({ store, clock, drainMs: 600_000 })
  await leases.acquire('hung')
  install({ leases, timeoutMs: 9_000 })

  await shutDown()

  const advice = expect.stringMatching(/drainMs.*timeoutMs/)
  expect(loggedErrors()).toEqual([advice])
  expect(loggedErrors()[0]).toContain('[DRAIN_TIMEOUT]')
  expect(emitWarning.mock.calls.map((parts) => JSON.stringify(parts))).toEqual([advice])
})

describe('signal listeners', () => {
  it('an earlier once listener delays the exit by the reserve, on a timer that keeps no process alive', async () => {
    const { install, shutDown, fakeProcess, clock } = createFixture()
    fakeProcess.once('SIGTERM', () => {})
    install()
    fakeProcess.emit('SIGTERM')
    await clock.advance(1)

    expect(clock.keepsAlive).toBe(false)
    expect(await shutDown()).toBe('close at 0, exit 0 at 5000')
  })

  it('another signal listener does not extend timeoutMs', async () => {
    const { install, shutDown, fakeProcess } = createFixture()
    fakeProcess.on('SIGTERM', () => {})
    install({ close: hang })

    expect(await shutDown()).toBe('exit 1 at 25000')
  })

  it('a second installation warns, replaces the first, and removes the listeners from its server', async () => {
    const { install, shutDown, record } = createFixture()
    const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    const server = createServer(() => {})
    install({ server, close: () => record('first') })
    install()

    expect(await shutDown()).toBe('close at 0, exit 0 at 0')
    expect(server.listenerCount('request')).toBe(1) // only the application's handler
    expect(emitWarning.mock.calls.map(([, options]) => options)).toMatchObject([{ code: 'HOLDFAST_SHUTDOWN_REPLACED' }])
  })

  it('another installation and signal during the shutdown do not start a second one', async () => {
    const { install, shutDown, fakeProcess } = createFixture()
    install({ workers: [{ close: hang }] })
    fakeProcess.emit('SIGINT')
    install()

    expect(await shutDown()).toBe('close at 12000, exit 0 at 12000')
  })
})

it.each([
  ['an AggregateError', new AggregateError([new Error('db'), new Error('queue')], 'cleanup'), 'cleanup (db; queue)'],
  ['an array of errors', [new Error('db'), new Error('queue')], 'db; queue'],
  ['an object without a message', { code: 'E_FLUSH', apiKey: 'secret' }, '{"code":"E_FLUSH","apiKey":"***"}'],
])('a step that throws %s is logged with its reasons', async (_, thrown, reasons) => {
  const { install, shutDown, loggedErrors } = createFixture()
  install({ close: () => Promise.reject(thrown) })

  await shutDown()

  expect(loggedErrors()).toEqual([expect.stringContaining(`close() failed: ${reasons}`)])
})

it("a step's error is logged without its password", async () => {
  const { install, shutDown, loggedErrors } = createFixture()
  install({ close: () => Promise.reject(new Error('cannot reach postgres://app:secret@db.test/shop')) })

  await shutDown()

  expect(loggedErrors()).toEqual([
    expect.stringContaining('close() failed: cannot reach postgres://app:***@db.test/shop'),
  ])
  expect(loggedErrors()[0]).not.toContain('secret')
})

it.each<[string, string, unknown]>([
  ['a store', 'leases', memoryStore()],
  ['null', 'leases', null],
  ['a wrapper', 'leases', { close() {} }],
  ["Express's app", 'server', express()],
  ["Fastify's app", 'server', fastify()],
  ['one worker', 'workers', { close() {} }],
  ['an array of functions', 'workers', [() => {}]],
  ['a Map', 'workers', new Map([['mail', { close() {} }]])],
  ['a promise', 'close', Promise.resolve()],
  ['a string', 'timeoutMs', '9000'],
  ['0', 'timeoutMs', 0],
  ['Infinity', 'timeoutMs', Number.POSITIVE_INFINITY],
])('%s as the %s option is rejected immediately, and no listener is installed', (_, option, value) => {
  const { install, fakeProcess } = createFixture()

  expect(() => install({ [option]: value })).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT', option }))
  expect(fakeProcess.eventNames()).toEqual([])
})

it('a client or a server in place of the options is rejected, although it has a close method', () => {
  const { fakeProcess, clock, leases } = createFixture()

  for (const wrongOptions of [leases, createServer()])
    expect(() => installShutdown(fakeProcess, clock, wrongOptions)).toThrow(
      'options must be an object such as { leases, server }',
    )
})
