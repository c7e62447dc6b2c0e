// @module-tag servers
// Runs the Prometheus program of docs/guides/operations.md with two major versions of the OpenTelemetry SDK, whose
// exporters have different defaults, and scrapes it.
import { once } from 'node:events'
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { networkInterfaces } from 'node:os'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { docExamples } from '../../scripts/examples/found.js'
import { createWorkspace, type RunningProcess } from '../cli/harness.js'
import { ROOT } from '../runner/projects.js'
import { freePort } from '../servers/ports.js'
import { waitUntil } from '../servers/waiting.js'

const GUIDE_PROGRAM =
  docExamples.find(({ from, code }) => from === 'docs/guides/operations.md' && code.includes('new PrometheusExporter'))
    ?.code ?? expect.unreachable('operations.md has no Prometheus program')

/** Takes one lock, and then runs until its standard input ends. */
const APPLICATION = `import './metrics.mjs'
  import { createLeases } from 'holdfast'
  import { memoryStore } from 'holdfast/memory'
  await createLeases({ store: memoryStore() }).hold('report', () => {})
  console.log('ready')
  process.stdin.resume()`

const HAS_IPV6 = Object.values(networkInterfaces()).some((list) => list?.some(({ address }) => address === '::1'))
/** Stands in for an external address, because a server that listens only on localhost does not answer on it. */
const OTHER_ADDRESS = '127.0.0.2'

const scrape = async (host: string, port: number): Promise<string> =>
  (await fetch(`http://${host}:${port}/metrics`)).text()

/** The application can be ready before its metrics server listens. */
const scrapeWhenListening = (host: string, port: number): Promise<string> =>
  waitUntil(`a server listens on ${host}`, () => scrape(host, port).catch(() => ''))

describe.each([
  { major: 2, modules: 'node_modules' },
  { major: 3, modules: 'test/clients/latest/node_modules' },
])("the guide's Prometheus program with OpenTelemetry SDK $major", ({ modules }) => {
  async function startApplication(port: number, host?: string): Promise<RunningProcess> {
    const { file, spawn, env } = createWorkspace()
    mkdirSync(file('node_modules'))
    symlinkSync(ROOT, file('node_modules/holdfast'))
    symlinkSync(join(ROOT, modules, '@opentelemetry'), file('node_modules/@opentelemetry'))
    writeFileSync(file('metrics.mjs'), GUIDE_PROGRAM)
    writeFileSync(file('main.mjs'), APPLICATION)

    const application = spawn(process.execPath, ['main.mjs'], {
      ...env,
      OTEL_EXPORTER_PROMETHEUS_PORT: String(port),
      OTEL_EXPORTER_PROMETHEUS_HOST: host,
    })
    await waitUntil('the application is ready', () => application.stdout() === 'ready\n')
    return application
  }

  it("serves Holdfast's metrics on the port from the environment, over IPv4 and IPv6", async () => {
    const port = await freePort()
    await startApplication(port)

    expect(await scrapeWhenListening(OTHER_ADDRESS, port)).toContain('holdfast_group="report"')
    if (HAS_IPV6) expect(await scrapeWhenListening('[::1]', port)).toContain('holdfast_group="report"')
  })

  it('listens only on the host from the environment, if one is set', async () => {
    const port = await freePort()
    await startApplication(port, OTHER_ADDRESS)

    expect(await scrapeWhenListening(OTHER_ADDRESS, port)).toContain('holdfast_group="report"')
    await expect(scrape('127.0.0.1', port)).rejects.toMatchObject({ cause: { code: 'ECONNREFUSED' } })
  })

  it('does not keep a finished application from exiting', async () => {
    const application = await startApplication(await freePort())

    application.endInput()

    expect(await application.exited).toMatchObject({ code: 0, stderr: '' })
  })

  it('logs a port that is taken, and does not crash the application', async () => {
    const port = await freePort()
    const otherServer = createServer().listen(port)
    onTestFinished(() => void otherServer.close())
    await once(otherServer, 'listening')

    const application = await startApplication(port)
    application.endInput()

    const { code, stderr } = await application.exited
    expect(stderr).toMatch(new RegExp(`EADDRINUSE.*:${port}`))
    expect(code).toBe(0)
  })
})
