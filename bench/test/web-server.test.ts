// The web server of the benchmarks. Its load must be continuous, and a slice must count only its own handler.
import { Agent, get } from 'node:http'
import { describe, expect, it, onTestFinished } from 'vitest'
import { type LoadGenerator, WebServer } from '../harness/web-server.js'

const CONNECTIONS = 4
const SLICE_MS = 5

/** Stands in for h2load, which the tests do not install. */
const loadInProcess: LoadGenerator = (url, connections, defer) => {
  const agent = new Agent({ keepAlive: true })
  defer(() => agent.destroy())
  const request = () =>
    new Promise((resolve, reject) => {
      get(url, { agent }, (response) => response.resume().on('end', resolve)).on('error', reject)
    })
  return Promise.all(
    Array.from({ length: connections }, async () => {
      for (;;) await request()
    }),
  )
}

const start = (generateLoad = loadInProcess) =>
  WebServer.start(CONNECTIONS, (cleanup) => onTestFinished(() => void cleanup()), generateLoad)

function createGate(): { opened: Promise<void>; open: () => void } {
  let open = () => {}
  const opened = new Promise<void>((resolve) => {
    open = resolve
  })
  return { opened, open }
}

describe('the web server', () => {
  it('keeps the same connections for all slices', async () => {
    const server = await start()
    const workers = new Set<number>()

    for (let slice = 0; slice < 3; slice++) await server.runSlice((worker) => workers.add(worker), SLICE_MS)

    expect([...workers].sort()).toEqual([0, 1, 2, 3])
  })

  it('runs the next handler beside a slow call of the previous one, but counts only once that has returned', async () => {
    const server = await start()
    const gate = createGate()
    await server.runSlice((worker) => worker === 0 && gate.opened, SLICE_MS)

    // Far more calls than fit into a slice that did not wait.
    const callsUntilGateOpens = 2_000
    let calls = 0
    await server.runSlice(() => ++calls === callsUntilGateOpens && gate.open(), SLICE_MS)

    expect(calls).toBeGreaterThanOrEqual(callsUntilGateOpens)
  })

  it('rejects a slice whose handler fails, and runs the next slice normally', async () => {
    const server = await start()

    await expect(server.runSlice(() => Promise.reject(new Error('not granted')), SLICE_MS)).rejects.toThrow(
      'not granted',
    )
    await expect(server.runSlice(() => {}, SLICE_MS)).resolves.toHaveProperty('rate')
  })

  it('drain() rejects if a call fails after its slice has ended', async () => {
    const server = await start()
    const gate = createGate()
    await server.runSlice(() => gate.opened.then(() => Promise.reject(new Error('too late'))), SLICE_MS)

    const drained = server.drain()
    gate.open()

    await expect(drained).rejects.toThrow('too late')
  })

  it('does not start if the load generator fails', async () => {
    await expect(start(() => Promise.reject(new Error('needs h2load')))).rejects.toThrow('needs h2load')
  })
})
