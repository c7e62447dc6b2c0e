// The shutdown in real processes, with real signals. production.test.ts adds keep-alive traffic and a database.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { request } from 'node:http'
import { expect, it, onTestFinished } from 'vitest'
import { fastStartEnv } from '../runner/fast-start.js'
import { ROOT } from '../runner/projects.js'
import { waitUntil } from '../servers/waiting.js'

/** Its timer would keep the program alive without the shutdown's exit. */
const PRELUDE = `
import { once } from 'node:events'
import { createServer } from 'node:http'
import { createLeases, shutdownOnSignals, systemClock } from 'holdfast'
import { memoryRecords, memoryStore } from 'holdfast/memory'
const leases = createLeases({ store: memoryStore() })
const close = () => console.log('close')
const hang = () => new Promise(() => {})
const fail = () => { throw new Error('broken') }
setInterval(() => {}, 60_000)`

async function start(source: string) {
  const code = `${PRELUDE}\n${source}\nconsole.log('started')`
  const child = spawn(process.execPath, ['--input-type=module', '--eval', code], { cwd: ROOT, env: fastStartEnv() })
  onTestFinished(() => void child.kill('SIGKILL'))
  const output = { stdout: '', stderr: '' }
  for (const name of ['stdout', 'stderr'] as const) child[name].on('data', (text) => (output[name] += text))
  const closed = once(child, 'close')
  const prints = (pattern: RegExp) =>
    waitUntil(`the program prints ${pattern}`, () => {
      expect(child.exitCode, output.stderr).toBeNull()
      return pattern.exec(output.stdout)
    })
  await prints(/started\n/)
  return {
    child,
    prints,
    async result() {
      const [code, signal] = await closed
      const lines = output.stdout.replace(/.*started\n/s, '').match(/.+/g) ?? []
      return { lines, exit: code ?? signal, stderr: output.stderr }
    },
  }
}

it('importing the package leaves the signals alone', async () => {
  const { child, result } = await start('')
  child.kill('SIGTERM')
  expect((await result()).exit).toBe('SIGTERM')
})

it('repeated signals neither restart nor cut off the shutdown, and the exit code of the application stays', async () => {
  const { child, prints, result } = await start(`
    process.exitCode = 7
    const worker = { close: () => (console.log('worker'), once(process.stdin, 'data')) }
    shutdownOnSignals({ leases, workers: [worker], close, timeoutMs: 600_000 })`)
  child.kill('SIGINT')
  await prints(/worker/)
  child.kill('SIGINT')
  child.kill('SIGTERM')
  child.stdin.write('finish')
  expect(await result()).toEqual({ lines: ['worker', 'close'], exit: 7, stderr: '' })
})

it.each([
  ['a worker hangs', 0, 'options.workers = [{ close: hang }]', 'workers[0].close() is still pending'],
  ['a worker throws', 1, 'options.workers = [{ close: fail }]', 'workers[0].close() failed: Error: broken'],
  ['the server hangs', 0, 'options.server.close = hang', 'server.close() is still pending'],
  ['the server throws', 1, 'options.server.close = fail', 'server.close() failed: Error: broken'],
  [
    'a job ignores its signal',
    1,
    "await new Promise((held) => leases.hold('job', () => hang(held())))",
    'leases.close()',
  ],
  ['the client hangs', 1, 'leases.close = hang', 'leases.close() is still pending'],
  ['the client throws', 1, 'leases.close = fail', 'leases.close() failed: Error: broken'],
  ['cutting connections throws', 1, 'options.server.closeAllConnections = fail', 'server.closeAllConnections() failed'],
  ['close hangs', 1, 'options.close = () => hang(close())', 'close() is still pending'],
  ['close rejects', 1, 'options.close = async () => fail(close())', 'close() failed: Error: broken'],
])('if %s, the step is named, close runs, and the exit code is %i', async (_, exit, fault, message) => {
  const { child, result } = await start(`
    const options = { leases, server: createServer(), close, timeoutMs: 300 }
    ${fault}
    shutdownOnSignals(options)`)
  child.kill('SIGTERM')
  const stderr = expect.stringContaining(`Holdfast shutdown: ${message}`)
  expect(await result()).toEqual({ lines: ['close'], exit, stderr })
})

/** A job that finishes only after an uncaught error. A monitor does not keep that error from ending the process. */
const JOB = `
  const uncaught = once(process, 'uncaughtExceptionMonitor')
  await new Promise((held) => leases.hold('job', async () => {
    held()
    await uncaught
    await new Promise(setImmediate)
    console.log('finished')
  }))
  shutdownOnSignals({ leases, close })`

it.each([
  ['a waiting call', "leases.hold('job', { waitMs: 600_000 }, () => {})"],
  [
    'a top-level await',
    "await leases.hold('import', ({ signal }) => (console.log('started'), once(process, 'never', { signal })))",
  ],
  [
    'a child process',
    `import { spawn } from 'node:child_process'
    const lease = await leases.acquire('import')
    spawn('cat', { signal: lease.signal }).on('close', () => lease.release())`,
  ],
])('the uncaught error of %s that the shutdown aborts cuts off neither a job nor close', async (_, source) => {
  const { child, result } = await start(`${JOB}\n${source}`)
  child.kill('SIGTERM')
  const stderr = expect.stringContaining('Holdfast shutdown: continuing after an uncaught error:')
  expect(await result()).toEqual({ lines: ['finished', 'close'], exit: 1, stderr })
})

const onExpress = (name: string) => `
  import express from '${name}'
  const handler = async (_, response) => response.send(await pay(response.locals.run))
  const server = createServer(express().post('/', http.expressIdempotent(slowRecords, options), handler))`

const SERVERS = {
  'expressIdempotent on Express 4': onExpress('express4'),
  'expressIdempotent on Express 5': onExpress('express'),
  fastifyIdempotent: `
    import fastify from 'fastify'
    const app = fastify().post('/', http.fastifyIdempotent(slowRecords, options), (request) => pay(http.fastifyRun(request)))
    const { server } = await app.ready()`,
  honoIdempotent: `
    import { createAdaptorServer } from '@hono/node-server'
    import { Hono } from 'hono'
    const app = new Hono().post('/', http.honoIdempotent(slowRecords, options), async (c) => c.text(await pay(c.get('run'))))
    const server = createAdaptorServer(app)`,
  idempotent: `
    import { createAdaptorServer } from '@hono/node-server'
    const handler = http.idempotent(slowRecords, options)(async (_, run) => new Response(await pay(run)))
    const server = createAdaptorServer({ fetch: (request) => handler(request) })`,
}

it.each(Object.entries(SERVERS))(
  '%s: a payment whose client has disconnected is recorded before close',
  async (_, server) => {
    const { child, prints, result } = await start(`
    import * as http from 'holdfast/http'
    // No limit expires, however slow the machine is.
    const { setTimer } = systemClock
    systemClock.setTimer = (ms, fn) => setTimer(ms > 1_000 ? 600_000 : ms, fn)
    const outlastPolls = () => new Promise((resolve) => setTimeout(resolve, 100))
    const slowRecords = memoryRecords()
    const { finish } = slowRecords
    slowRecords.finish = (...args) => outlastPolls().then(() => finish.apply(slowRecords, args))
    const options = { scope: () => 'shop' }
    let key
    async function pay(run) {
      key = run.key
      console.log('charging')
      await once(server, 'close').then(outlastPolls)
      return leases.hold('order', () => 'paid')
    }
    ${server}
    shutdownOnSignals({ leases, server, close: async () => console.log((await slowRecords.inspect(key)).state) })
    await once(server.listen(0, '127.0.0.1'), 'listening')
    console.log('port', String(server.address().port))`)
    const [, port] = await prints(/port (\d+)/)
    const post = request({ host: '127.0.0.1', port, method: 'POST', headers: { 'idempotency-key': 'order-1' } })
    post.on('error', () => {}).end()
    await prints(/charging/)
    child.kill('SIGTERM')
    post.destroy()
    expect(await result()).toEqual({ lines: ['charging', 'done'], exit: 0, stderr: '' })
  },
)
