// The order, limits and exit codes of the shutdown, in virtual time.
import { EventEmitter, once } from 'node:events'
import { createServer } from 'node:http'
import express from 'express'
import fastify from 'fastify'
import { afterEach, describe, expect, it, vi } from 'vitest'
import { createLeases, type ShutdownOptions } from '../../src/index.js'
import { installShutdown } from '../../src/shutdown/shutdown-on-signals.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'

const never = () => new Promise<void>(() => {})

afterEach(() => void vi.restoreAllMocks())

function stage(drainMs?: number) {
  const clock = new VirtualClock({ monoMs: 0 })
  const store = memoryStore({ clock })
  const leases = createLeases({ store, clock, drainMs, onEvent: () => {} })
  const history: string[] = []
  const note = (event: string) => void history.push(`${event} at ${clock.monoMs()}`)
  const child = Object.assign(new EventEmitter(), { exitCode: 0, exit: (): void => note(`exit ${child.exitCode}`) })
  const errors = vi.spyOn(console, 'error').mockImplementation(() => {})
  return {
    clock,
    store,
    leases,
    child,
    note,
    logged: () => errors.mock.calls.map((parts) => parts.join(' ').replace('Holdfast shutdown: ', '')),
    install: (options: ShutdownOptions = {}) =>
      installShutdown(child, clock, { leases, close: () => note('close'), ...options }),
    hangingClose() {
      note('close')
      return never()
    },
    async startHungJob() {
      const { signal } = await leases.acquire('hung')
      signal.addEventListener('abort', () => note('abort'))
    },
    async stop(signal = 'SIGTERM') {
      child.emit(signal)
      await clock.advance(700_000)
      return history.join(', ')
    },
  }
}

describe('the limits', () => {
  it.each(['SIGINT', 'SIGTERM'])('an idle program exits immediately and silently at %s', async (signal) => {
    const { install, stop, logged } = stage()
    install()
    expect([await stop(signal), logged()]).toEqual(['close at 0, exit 0 at 0', []])
  })

  it.each([
    [undefined, undefined, 'abort at 10000, close at 22000, exit 1 at 25000'],
    [undefined, 9_000, 'abort at 3600, close at 7920, exit 1 at 9000'],
    [undefined, 120_000, 'abort at 105000, close at 117000, exit 1 at 120000'],
    [600_000, undefined, 'abort at 10000, close at 612000, exit 1 at 615000'],
    [600_000, 60_000, 'abort at 10000, close at 57000, exit 1 at 60000'],
  ])('with drainMs %s and timeoutMs %s, and every step hanging: %s', async (drainMs, timeoutMs, expected) => {
    const { install, stop, startHungJob, hangingClose } = stage(drainMs)
    await startHungJob()
    install({ workers: [{ close: never }], close: hangingClose, timeoutMs })
    expect(await stop()).toBe(expected)
  })

  it('without leases, a hanging close gets 25 seconds', async () => {
    const { install, stop, logged } = stage()
    install({ leases: undefined, close: never })
    expect([await stop(), logged()]).toEqual(['exit 1 at 25000', ['close() is still pending after a wait of 25 s']])
  })

  it('once a job has lost its lease, only the reserve remains of a long timeoutMs', async () => {
    const { install, stop, startHungJob, hangingClose } = stage()
    await startHungJob()
    install({ close: hangingClose, timeoutMs: 120_000 })
    expect(await stop()).toBe('abort at 0, close at 10000, exit 1 at 15000')
  })

  it('a client that is already closing with a longer drainMs leaves time for close', async () => {
    const { install, stop, startHungJob, leases } = stage()
    await startHungJob()
    leases.close({ drainMs: 600_000 }).catch(() => {})
    install({ workers: [{ close: never }] })
    expect(await stop()).toBe('abort at 0, close at 23750, exit 1 at 23750')
  })

  it('a store that hangs while it closes does not fail the shutdown', async () => {
    const { install, stop, store } = stage()
    store.close = never
    install()
    expect(await stop()).toBe('close at 12000, exit 0 at 12000')
  })

  it('after the event loop was blocked beyond timeoutMs, the client still closes', async () => {
    const { install, stop, clock, leases } = stage()
    install({ workers: [{ close: () => clock.block(30_000) }] })
    expect(await stop()).toBe('close at 30000, exit 0 at 30000')
    await expect(leases.acquire('late')).rejects.toMatchObject({ code: 'CLOSED' })
  })
})

describe('the workers and the server', () => {
  it('a slow worker is named, connections are cut before close, and the exit code stays 0', async () => {
    const { install, stop, logged, note } = stage()
    const server = Object.assign(createServer(), { closeAllConnections: () => note('cut') })
    install({ server, workers: [{ close() {} }, { close: never }] })
    expect(await stop()).toBe('cut at 12000, close at 12000, exit 0 at 12000')
    expect(logged()).toEqual([
      'workers[1].close() is still pending after a wait of 10 s; the shutdown continues',
      'workers[1].close() is still pending after a wait of 2 s; its work will be cut off',
    ])
  })

  it('a worker that was added after the call can take a lock, and record its aborted job', async () => {
    const { install, stop, leases, clock, note } = stage()
    const workers = new Set<{ close(): unknown }>()
    install({ workers })
    workers.add({
      async close() {
        await leases.hold('job', ({ signal }) => once(signal, 'abort'))
        await new Promise<void>((resolve) => clock.setTimer(500, resolve))
        note('recorded')
      },
    })
    expect(await stop()).toBe('recorded at 10500, close at 10500, exit 0 at 10500')
  })

  it('a schedule still starts runs while a worker closes', async () => {
    const { install, stop, leases } = stage()
    const ran = new Promise((resolve) => leases.schedule('tick', 1_000, { maxLateMs: 0 }, resolve))
    install({ workers: [{ close: () => ran }] })
    expect(await stop()).toMatch(/^close at \d{4}, exit 0/)
  })

  it('an iterable of workers is read only at the signal, and its error stops no later step', async () => {
    const { install, stop, logged } = stage()
    function* workers() {
      yield { close() {} }
      throw new Error('broken')
    }
    install({ workers: workers() })
    expect(await stop()).toBe('close at 0, exit 1 at 0')
    expect(logged()).toEqual(['reading workers failed: Error: broken'])
  })
})

describe('sockets that outlast step 3', () => {
  function stageWithSocket(options: ShutdownOptions) {
    const staged = stage()
    const server = createServer()
    const socket = Object.assign(new EventEmitter(), { bytesRead: 1, destroy: () => staged.note('destroy') })
    staged.install({ server: server.removeAllListeners('connection'), workers: [{ close: never }], ...options })
    server.emit('connection', socket)
    return staged
  }

  it('a socket is destroyed when close has used half of its time', async () => {
    expect(await stageWithSocket({ close: never }).stop()).toBe('destroy at 18500, exit 1 at 25000')
  })

  it('if close finishes sooner, the socket is left to the exit', async () => {
    expect(await stageWithSocket({}).stop()).toBe('close at 12000, exit 0 at 12000')
  })
})

describe('uncaught errors', () => {
  it('uncaught errors are caught from step 2 to step 4, so that a failing exit listener ends the process', async () => {
    const { install, stop, child, leases } = stage()
    const counts: number[] = []
    const count = async () => void counts.push(child.listenerCount('uncaughtException'))
    leases.close = count
    child.exit = count
    install({ workers: [{ close: count }], close: count })
    await stop()
    expect(counts).toEqual([0, 1, 1, 0])
  })

  it('a program with its own listener for uncaught errors keeps its exit code', async () => {
    const { install, stop, child, logged } = stage()
    install({ close: () => child.emit('uncaughtException', new Error('broken')) })
    child.on('uncaughtException', () => {})
    expect([await stop(), logged()]).toEqual(['exit 0 at 0', []])
  })

  it.each([Error, String])('only ten uncaught errors are logged, without their passwords (%o)', async (create) => {
    const { install, stop, child, logged } = stage()
    install({
      close() {
        for (let i = 0; i < 11; i++) child.emit('uncaughtException', create('postgres://app:secret@db.test'))
      },
    })
    expect(await stop()).toBe('exit 1 at 0')
    expect(logged()).toEqual(Array(10).fill(expect.stringContaining('postgres://app:***@db.test')))
  })
})

it('if timeoutMs cuts a job off, the error and the warning name that option too', async () => {
  const { install, stop, clock, store, logged } = stage()
  const warnings = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const leases = createLeases({ store, clock, drainMs: 600_000 })
  await leases.acquire('hung')
  install({ leases, timeoutMs: 9_000 })
  await stop()
  const advice = expect.stringMatching(/drainMs.*timeoutMs/)
  expect([...logged(), ...warnings.mock.calls.map((parts) => JSON.stringify(parts))]).toEqual([advice, advice])
})

describe('the signals', () => {
  it('an earlier once listener gets the reserve, on a timer that lets the process exit sooner', async () => {
    const { install, stop, child, clock } = stage()
    child.once('SIGTERM', () => {})
    install()
    child.emit('SIGTERM')
    await clock.advance(1)
    expect([clock.keepsAlive, await stop()]).toEqual([false, 'close at 0, exit 0 at 5000'])
  })

  it('another listener does not extend timeoutMs', async () => {
    const { install, stop, child } = stage()
    child.on('SIGTERM', () => {})
    install({ close: never })
    expect(await stop()).toBe('exit 1 at 25000')
  })

  it("a second call replaces the first with a warning, and removes its server's listeners", async () => {
    const { install, stop, note } = stage()
    const warnings = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    const server = createServer(() => {})
    install({ server, close: () => note('first') })
    install()
    expect([await stop(), server.listenerCount('request')]).toEqual(['close at 0, exit 0 at 0', 1])
    expect(warnings.mock.calls.map(([, options]) => options)).toMatchObject([{ code: 'HOLDFAST_SHUTDOWN_REPLACED' }])
  })

  it('a call and a signal during the shutdown do not start a second one', async () => {
    const { install, stop, child } = stage()
    install({ workers: [{ close: never }] })
    child.emit('SIGINT')
    install()
    expect(await stop()).toBe('close at 12000, exit 0 at 12000')
  })
})

it("a step's error is logged without its password", async () => {
  const { install, stop, logged } = stage()
  install({ close: () => Promise.reject(new Error('cannot reach postgres://app:secret@db.test/shop')) })
  await stop()
  expect(logged()).toEqual(['close() failed: Error: cannot reach postgres://app:***@db.test/shop'])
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
])('%s as %s is rejected at the call, which installs nothing', (_, option, value) => {
  const { install, child } = stage()
  expect(() => install({ [option]: value })).toThrow(expect.objectContaining({ code: 'INVALID_ARGUMENT', option }))
  expect(child.eventNames()).toEqual([])
})

it('a client or a server in place of the options is rejected, although it has a close method', () => {
  const { child, clock, leases } = stage()
  for (const wrong of [leases, createServer()])
    expect(() => installShutdown(child, clock, wrong)).toThrow('options must be an object such as { leases, server }')
})
