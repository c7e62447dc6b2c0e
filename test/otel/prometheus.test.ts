// @module-tag servers
// A real Prometheus scrapes five processes that run programs/service.ts. It evaluates the shipped alerts, with their
// time windows shortened to seconds, and the queries of the Grafana dashboard.
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { bundleProgram } from '../bundle-program.js'
import { createWorkspace } from '../cli/harness.js'
import { createServerFolder } from '../servers/folders.js'
import { freePort } from '../servers/ports.js'
import { PostgresServer } from '../servers/postgres.js'
import { programPath } from '../servers/programs.js'
import { RedisServer } from '../servers/redis.js'
import { ServerProcess } from '../servers/server-process.js'
import { realSleep, waitUntil } from '../servers/waiting.js'

const readMonitoringFile = (name: string): string =>
  readFileSync(new URL(`../../monitoring/${name}`, import.meta.url), 'utf8')

/** The other problems take minutes to arise. incidents.test.ts plays them in virtual time. */
const EXPECTED_ALERTS = [
  'HoldfastCacheBehind',
  'HoldfastKeyStuck invoice',
  'HoldfastLeaderKeepsChanging flapping',
  'HoldfastRenewalsLate late',
  'HoldfastRunFailed billing',
  'HoldfastRunMissed report',
]

type Query = (expression: string) => Promise<{ metric: Record<string, string>; value: [number, string] }[]>

/** Two jobs scrape the same processes. The job `collector` adds units to names, as the OpenTelemetry Collector does. */
async function startPrometheus(ports: readonly number[]): Promise<Query> {
  const folder = createServerFolder('prometheus')
  const port = await freePort()

  // Subquery steps become 1 s, ranges and offsets 30 s, and an alert fires after 4 s.
  const rules = readMonitoringFile('alerts.yaml')
    .replaceAll(':1m]', ':1s]')
    .replaceAll(/(\[|offset )\d+[mhd]/g, (_, before) => `${before}30s`)
    .replaceAll(/for: \d+m/g, 'for: 4s')
    // A stall of the machine looks like a missing worker or a dead store, so these two alerts wait for 3 minutes.
    .replaceAll(/(alert: Holdfast(?:NoWorker|StoreDown).*?for: )4s/gs, (_, before) => `${before}3m`)

  const static_configs = [{ targets: ports.map((servicePort) => `127.0.0.1:${servicePort}`) }]
  const regex = '(holdfast_.*_(?:duration|time|lag|age|success))(_bucket|_count|_sum|_total|)'
  const addUnits = [{ source_labels: ['__name__'], regex, target_label: '__name__', replacement: `$\{1}_seconds$\{2}` }]
  const config = {
    global: { scrape_interval: '1s', evaluation_interval: '1s' },
    rule_files: ['alerts.yaml'],
    scrape_configs: [
      { job_name: 'exporter', static_configs },
      { job_name: 'collector', static_configs, metric_relabel_configs: addUnits },
    ],
  }
  writeFileSync(join(folder, 'alerts.yaml'), rules)
  writeFileSync(join(folder, 'prometheus.yml'), JSON.stringify(config))

  const args = ['--config.file=prometheus.yml', '--storage.tsdb.path=data', `--web.listen-address=127.0.0.1:${port}`]
  const server = new ServerProcess({ program: programPath('prometheus'), args, folder })
  onTestFinished(() => server.stop())
  const url = `http://127.0.0.1:${port}`
  await server.start(() =>
    fetch(`${url}/-/ready`).then(
      ({ ok }) => ok,
      () => false,
    ),
  )

  return async (query) => {
    await realSleep(100) // Polling must not take CPU time away from the services.
    const body = Object(await (await fetch(`${url}/api/v1/query?${new URLSearchParams({ query })}`)).json())
    expect(body.error, query).toBeUndefined()
    return body.data.result
  }
}

it('healthy services fire no alert, each provoked problem fires its alert, and every dashboard panel has data', async () => {
  programPath('prometheus') // Throws before any server starts if Prometheus is missing.
  const [redis, postgres] = await Promise.all([RedisServer.start(), PostgresServer.start()])
  onTestFinished(() => redis.stop().then(() => postgres.stop()))

  const workspace = createWorkspace()
  const program = await bundleProgram(new URL('programs/service.ts', import.meta.url))
  const services = await Promise.all(
    ['hung', 'caller', 'candidate', 'busy', 'cache'].map(async (role) => {
      const port = await freePort()
      return {
        port,
        ...workspace.spawn(process.execPath, [program, role, String(port), String(redis.port), postgres.url]),
      }
    }),
  )
  const outputs = () => services.map(({ stdout }) => stdout())
  await waitUntil('all services are ready', () => outputs().every((text) => text.includes('ready')), 60_000)
  await waitUntil('a service is the leader', () => outputs().join().includes('leading'))

  const query = await startPrometheus(services.map(({ port }) => port))
  const listFiredAlerts = async () => {
    const alerts = await query('count_over_time(ALERTS{alertstate="firing"}[10m])')
    const names = alerts.map(({ metric }) => `${metric.alertname} ${metric.holdfast_group ?? ''}`.trim())
    return [...new Set(names)].sort()
  }

  // Four services report two series each (the election and the lock) to two jobs, which makes 16 series.
  const hasSixScrapes = async () =>
    (await query('count(count_over_time(holdfast_lease_waiting[1m]) >= 6) >= 16')).length > 0
  await waitUntil('six scrapes', hasSixScrapes, 60_000)
  expect(await listFiredAlerts()).toEqual([])
  expect(services.map(({ stderr }) => stderr()).join('')).toBe('')

  // Any line of input makes each service start its problems.
  for (const service of services) service.write('trouble\n')
  // After a timeout, the assertion names the alert that is missing.
  await waitUntil('the alerts', async () => (await listFiredAlerts()).length >= EXPECTED_ALERTS.length, 90_000).catch(
    () => {},
  )
  expect(await listFiredAlerts()).toEqual(EXPECTED_ALERTS)

  // Each query of the dashboard returns a number, with and without units in the names.
  const panels: { targets: { expr: string }[] }[] = JSON.parse(readMonitoringFile('grafana.json')).panels
  for (const { expr } of panels.flatMap(({ targets }) => targets)) {
    for (const job of ['exporter', 'collector']) {
      const expression = expr
        .replaceAll('$job', job)
        .replaceAll('$namespace', '.*')
        .replaceAll('$__rate_interval', '1m')
      await waitUntil(expression, async () => (await query(expression)).some(({ value }) => Number(value[1]) >= 0))
    }
  }

  // The cache's problems show in their own metrics.
  for (const name of ['follow_lag', 'unsaved_age', 'stale_entries_total'])
    await waitUntil(name, async () => (await query(`max_over_time(holdfast_cache_${name}[10m]) >= 1`)).length > 0)

  // The relabeling has really added units, and no other alert has fired in the meantime.
  expect(await query('holdfast_lease_wait_duration_seconds_count{job="collector"}')).not.toEqual([])
  expect(await listFiredAlerts()).toEqual(EXPECTED_ALERTS)
})
