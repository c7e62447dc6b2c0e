// Prometheus reads five real processes, with the shipped alerts in shortened windows, and runs the dashboard's queries.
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

const shipped = (name: string): string => readFileSync(new URL(`../../monitoring/${name}`, import.meta.url), 'utf8')

/** The other problems take minutes to arise. incidents.test.ts plays them in virtual time. */
const STAGED = [
  'HoldfastCacheBehind',
  'HoldfastKeyStuck invoice',
  'HoldfastLeaderKeepsChanging flapping',
  'HoldfastRenewalsLate late',
  'HoldfastRunFailed billing',
  'HoldfastRunMissed report',
]

type Query = (expression: string) => Promise<{ metric: Record<string, string>; value: [number, string] }[]>

/** Two jobs read the same processes. The job `collector` adds units to names, as the OpenTelemetry Collector does. */
async function startPrometheus(ports: readonly number[]): Promise<Query> {
  const [folder, port] = [createServerFolder('prometheus'), await freePort()]
  const rules = shipped('alerts.yaml')
    .replaceAll(':1m]', ':1s]')
    .replaceAll(/(\[|offset )\d+[mhd]/g, (_, before) => `${before}30s`)
    .replaceAll(/for: \d+m/g, 'for: 4s')
    // A stall of the machine looks like a missing worker or a dead store, so these two alerts stay patient.
    .replaceAll(/(alert: Holdfast(?:NoWorker|StoreDown).*?for: )4s/gs, (_, before) => `${before}3m`)
  const static_configs = [{ targets: ports.map((each) => `127.0.0.1:${each}`) }]
  const regex = '(holdfast_.*_(?:duration|time|lag|age|success))(_bucket|_count|_sum|_total|)'
  const units = [{ source_labels: ['__name__'], regex, target_label: '__name__', replacement: `$\{1}_seconds$\{2}` }]
  const config = {
    global: { scrape_interval: '1s', evaluation_interval: '1s' },
    rule_files: ['alerts.yaml'],
    scrape_configs: [
      { job_name: 'exporter', static_configs },
      { job_name: 'collector', static_configs, metric_relabel_configs: units },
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
    await realSleep(100) // Polling must not take the processor from the processes.
    const answer = Object(await (await fetch(`${url}/api/v1/query?${new URLSearchParams({ query })}`)).json())
    expect(answer.error, query).toBeUndefined()
    return answer.data.result
  }
}

it('a healthy run fires no alert, each staged problem fires its own, and every panel has data', async () => {
  programPath('prometheus')
  const [redis, postgres] = await Promise.all([RedisServer.start(), PostgresServer.start()])
  onTestFinished(() => redis.stop().then(() => postgres.stop()))
  const at = createWorkspace()
  const program = await bundleProgram(new URL('programs/service.ts', import.meta.url))
  const services = await Promise.all(
    ['hung', 'caller', 'candidate', 'busy', 'cache'].map(async (role) => {
      const port = await freePort()
      return { port, ...at.spawn(process.execPath, [program, role, String(port), String(redis.port), postgres.url]) }
    }),
  )
  const outputs = () => services.map(({ stdout }) => stdout())
  await waitUntil('all are ready', () => outputs().every((text) => text.includes('ready')), 60_000)
  await waitUntil('one leads', () => outputs().join().includes('leading'))
  const query = await startPrometheus(services.map(({ port }) => port))
  const fired = async () => {
    const alerts = await query('count_over_time(ALERTS{alertstate="firing"}[10m])')
    const names = alerts.map(({ metric }) => `${metric.alertname} ${metric.holdfast_group ?? ''}`.trim())
    return [...new Set(names)].sort()
  }

  const isRead = async () => (await query('count(count_over_time(holdfast_lease_waiting[1m]) >= 6) >= 16')).length > 0
  await waitUntil('six scrapes', isRead, 60_000)
  expect(await fired()).toEqual([])
  expect(services.map(({ stderr }) => stderr()).join('')).toBe('')

  for (const service of services) service.write('trouble\n')
  // After a timeout, the assertion names the alert that is missing.
  await waitUntil('the alerts', async () => (await fired()).length >= STAGED.length, 90_000).catch(() => {})
  expect(await fired()).toEqual(STAGED)
  const panels: { targets: { expr: string }[] }[] = JSON.parse(shipped('grafana.json')).panels
  for (const { expr } of panels.flatMap(({ targets }) => targets)) {
    for (const job of ['exporter', 'collector']) {
      const expression = expr
        .replaceAll('$job', job)
        .replaceAll('$namespace', '.*')
        .replaceAll('$__rate_interval', '1m')
      await waitUntil(expression, async () => (await query(expression)).some(({ value }) => Number(value[1]) >= 0))
    }
  }
  for (const name of ['follow_lag', 'unsaved_age', 'stale_entries_total'])
    await waitUntil(name, async () => (await query(`max_over_time(holdfast_cache_${name}[10m]) >= 1`)).length > 0)
  expect(await query('holdfast_lease_wait_duration_seconds_count{job="collector"}')).not.toEqual([])
  expect(await fired()).toEqual(STAGED)
})
