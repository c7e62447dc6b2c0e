// @module-tag servers
// The web UI, `holdfast check` and the shipped alerts must agree about each incident. Simulated processes play the
// incident in virtual time, and their metrics go through the Prometheus exporter to `promtool`.
import { metrics } from '@opentelemetry/api'
import { PrometheusExporter, PrometheusSerializer } from '@opentelemetry/exporter-prometheus'
import { MeterProvider } from '@opentelemetry/sdk-metrics'
import { Command } from 'commander'
import { Redis } from 'ioredis'
import { beforeAll, expect, it, onTestFinished, vi } from 'vitest'
import { createCache } from '../../src/cache/index.js'
import { addCheck } from '../../src/cli/commands/check.js'
import { connectAs } from '../../src/cli/connect.js'
import { telemetry } from '../../src/core/telemetry.js'
import { fixed, type Leases, type Schedule, type ScheduleOptions, scheduleEach, systemClock } from '../../src/index.js'
import { OtelObserver } from '../../src/otel/observer.js'
import { redisCacheStore } from '../../src/stores/redis/index.js'
import { faultyStore } from '../../src/testing/index.js'
import { createUi } from '../../src/ui/index.js'
import { RedisServer } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { Cluster, type Node, untilAborted } from '../tasks/cluster.js'
import { findFiringAlerts } from './promtool.js'

// The CLI gets the simulated store instead of opening a URL.
vi.mock('../../src/cli/connect.js', async (original) => ({ ...(await original<object>()), connectAs: vi.fn() }))

const MINUTE_MS = 60_000
const SCRAPE_INTERVAL_MS = 30_000

/** The processes of an application. One exporter serves the metrics of all that are alive. */
class Fleet extends Cluster {
  readonly network = faultyStore(this.store, { clock: this.clock })
  readonly #exporter = new PrometheusExporter({ preventServerStart: true })
  /** The value of each series at each scrape. A scrape that did not see the series leaves a hole in its array. */
  readonly #samplesBySeries = new Map<string, string[]>()
  readonly #metricSourcesByNode = new Map<Node, unknown[]>()
  #scrapeCount = 0

  constructor() {
    super()
    this.store = this.network

    // Code that takes no `clock` option must run in virtual time too.
    const realClock = { ...systemClock }
    onTestFinished(() => void Object.assign(systemClock, realClock))
    Object.assign(systemClock, this.clock)

    // Metrics are global, so those of the previous test are discarded.
    metrics.disable()
    metrics.setGlobalMeterProvider(new MeterProvider({ readers: [this.#exporter] }))
    telemetry.readables.clear()
    telemetry.sets = []
    telemetry.observer = new OtelObserver()
  }

  /** Starts a process that runs `main`. */
  launch(main: (leases: Leases) => unknown): Node {
    const earlierSourceCount = telemetry.readables.size
    const node = this.start()
    main(node.leases)
    this.#metricSourcesByNode.set(node, [...telemetry.readables].slice(earlierSourceCount))
    return node
  }

  /** Crashes a process, which then reports no more readings. */
  kill(node: Node): void {
    node.process.crash()
    for (const source of this.#metricSourcesByNode.get(node) ?? []) telemetry.readables.delete(source as never)
  }

  callEvery(ms: number, call: () => unknown): void {
    this.clock.setTimer(ms, () => {
      Promise.resolve(call()).catch(() => {})
      this.callEvery(ms, call)
    })
  }

  /** Advances time, and scrapes. With `isScraped: false`, the series disappear, as when the last process has exited. */
  async runMinutes(minutes: number, { isScraped = true } = {}): Promise<void> {
    for (let left = (minutes * MINUTE_MS) / SCRAPE_INTERVAL_MS; left > 0; left--, this.#scrapeCount++) {
      await this.advance(SCRAPE_INTERVAL_MS)

      const text = isScraped
        ? new PrometheusSerializer().serialize((await this.#exporter.collect()).resourceMetrics)
        : ''
      for (const [, name = '', value = ''] of text.matchAll(/^(holdfast.*\}) (\S+)/gm)) {
        const samples = this.#samplesBySeries.get(name) ?? []
        samples[this.#scrapeCount] = value
        this.#samplesBySeries.set(name, samples)
      }
    }
  }

  /** The latest values of a metric, by group. */
  latestValues(metric: string, label = ''): Record<string, unknown> {
    const series = [...this.#samplesBySeries].filter(([name]) => name.startsWith(`${metric}{`) && name.includes(label))
    return Object.fromEntries(series.map(([name, samples]) => [/group="(.*?)"/.exec(name)?.[1], samples.at(-1)]))
  }

  /** The alerts that are firing now. With `includePast`, those that have fired at any time. */
  evaluateAlerts({ includePast }: { includePast: boolean }): string[] {
    // For promtool, `_` is a missing sample, and `stale` ends a series.
    const series = Array.from(this.#samplesBySeries, ([name, samples]) => [
      name,
      `${Array.from(samples, (sample) => sample ?? '_').join(' ')} stale`,
    ])
    const minutes = Math.floor(((this.#scrapeCount - 1) * SCRAPE_INTERVAL_MS) / MINUTE_MS)

    const fired = findFiringAlerts(Object.fromEntries(series), minutes, {
      sinceMinutes: includePast ? minutes : 0,
      interval: `${SCRAPE_INTERVAL_MS}ms`,
    })
    return fired.map(({ alertname, holdfast_group }) => `${alertname} ${holdfast_group ?? ''}`.trim()).sort()
  }

  /** Opens the web UI, polls it for `openForMs`, and returns the problems that it then shows. */
  async readWebUiProblems(openForMs: number): Promise<string[]> {
    const ui = createUi({ leases: this.start().leases })
    const poll = async () => (await ui.fetch(new Request('http://localhost/?data=list'))).json()

    for (const endMs = this.clock.monoMs() + openForMs; this.clock.monoMs() < endMs; await this.advance(2_000))
      await this.advanceUntilSettled(poll())
    return listProblems(await this.advanceUntilSettled(poll()))
  }

  /** Runs `holdfast check --json` in this process. */
  async runCheckCommand(): Promise<{ problems: string[]; exitCode: unknown }> {
    const store = { ...this.start().network, close: async () => {} }
    vi.mocked(connectAs).mockResolvedValue({ store, shown: 'memory' } as never)
    const program = new Command()
    addCheck(program)
    const write = vi.spyOn(process.stdout, 'write').mockReturnValue(true)

    try {
      await this.advanceUntilSettled(program.parseAsync(['check', '--json'], { from: 'user' }))
      return { problems: listProblems(JSON.parse(String(write.mock.lastCall?.[0]))), exitCode: process.exitCode ?? 0 }
    } finally {
      write.mockRestore()
      process.exitCode = undefined
    }
  }
}

/** Returns `NAME KEY` for each problem in the JSON of the web UI or the CLI. */
const listProblems = (json: unknown): string[] =>
  (json as { problems: { name: string; key: string }[] }).problems.map(({ name, key }) => `${name} ${key}`.trim())

const hang = (): Promise<never> => new Promise(() => {})
const fail = (): Promise<never> => Promise.reject(new Error('no such table'))

function startAllTaskKinds(leases: Leases): void {
  leases.schedule('billing', MINUTE_MS, () => {})
  leases.elect('mailer', untilAborted)
  leases.partition('orders', { count: 2 }, untilAborted)
}

/** Two processes run `main` for ten minutes. */
const inTwoProcesses = (main: (leases: Leases) => unknown) => (fleet: Fleet) => {
  fleet.launch(main)
  fleet.launch(main)
  return fleet.runMinutes(10)
}

/** The only worker stops after two minutes, and the next one starts `gapMs` later. */
const restartOnlyWorker = (schedule: Schedule, options: ScheduleOptions, gapMs: number) => async (fleet: Fleet) => {
  const launch = () => fleet.launch((leases) => leases.schedule('billing', schedule, options, () => {}))
  const worker = launch()
  await fleet.runMinutes(2)

  await fleet.advanceUntilSettled(worker.leases.close())
  await fleet.advance(gapMs)

  launch()
  await fleet.runMinutes(8)
}

/** A client whose server has stopped. It is created in real time, before a fleet replaces the system clock. */
let deadRedis: Redis
beforeAll(async () => {
  const server = await RedisServer.start()
  deadRedis = new Redis(server.port, '127.0.0.1', { retryStrategy: () => null }).on('error', () => {})
  await deadRedis.ping().finally(() => server.stop())
  await waitUntil('the client has given up', () => deadRedis.status === 'end')
})

interface Incident {
  readonly title: string
  play(fleet: Fleet): Promise<void>
  /** The problems that both the web UI and the CLI must show, as `NAME KEY`. */
  readonly problems: readonly string[]
  /** The alerts that must be firing at the end, as `NAME GROUP`. If there are none, no alert may ever have fired. */
  readonly alerts: readonly string[]
  /** How long the web UI may need to show the problems. By default, its first response must have them. */
  readonly webUiWaitMs?: number
}

/** Each incident starts at midnight, so the cron expression `1 * * * *` is first due after one minute. */
const INCIDENTS: Incident[] = [
  {
    title: 'a failing job',
    play: inTwoProcesses((leases) => leases.schedule('billing', MINUTE_MS, fail)),
    problems: ['Run failed billing'],
    alerts: ['HoldfastRunFailed billing'],
  },
  {
    title: 'a job whose attempts all fail, every other minute',
    play: inTwoProcesses((leases) =>
      leases.schedule('billing', 2 * MINUTE_MS, { retryFailed: fixed({ delayMs: 20_000, maxAttempts: 3 }) }, fail),
    ),
    problems: ['Run failed billing'],
    alerts: ['HoldfastRunFailed billing'],
  },
  {
    title: 'a schedule set of 120 entries, with one failing and one paused',
    async play(fleet) {
      const list = () => Array.from({ length: 120 }, (_, id) => ({ id, cron: '1 * * * *' }))
      const { leases } = fleet.launch((client) =>
        scheduleEach(client, 'sync', { list, limit: 3 }, ({ id }) => id === 119 && fail()),
      )
      await fleet.runMinutes(0.5)

      await fleet.advanceUntilSettled((leases as Leases).pause('sync:0'))
      await fleet.runMinutes(8)

      expect(fleet.latestValues('holdfast_schedule_paused')).toEqual({ sync: '0' })
      expect(fleet.latestValues('holdfast_task_active')).toEqual({ sync: '120' })
      expect(fleet.latestValues('holdfast_lease_hold_duration_count')).toEqual({ sync: expect.any(String) })
    },
    problems: ['Run failed sync:119'],
    alerts: ['HoldfastRunFailed sync'],
  },
  {
    title: 'a schedule set whose runs wait ten minutes for its only permit',
    async play(fleet) {
      const list = () => [1, 2, 3].map((id) => ({ id, cron: '1 * * * *' }))
      for (let count = 0; count < 2; count++)
        fleet.launch((leases) => scheduleEach(leases, 'sync', { list, limit: 1 }, hang))
      await fleet.runMinutes(18)

      expect(fleet.latestValues('holdfast_lease_held')).toEqual({ sync: '1' })
    },
    problems: [],
    alerts: [],
  },
  {
    title: 'a run that jitter delays by 46 minutes',
    play: inTwoProcesses((leases) => leases.schedule('job', '1 * * * *', { jitterMs: 60 * MINUTE_MS }, () => {})),
    problems: [],
    alerts: [],
  },
  {
    title: 'a schedule set whose last entry is removed',
    async play(fleet) {
      const rows = [{ id: 1, cron: '* * * * *' }]
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list: () => rows }, () => {}))
      await fleet.runMinutes(2)

      rows.pop()
      await fleet.runMinutes(8)
    },
    problems: [],
    alerts: [],
  },
  {
    title: 'a schedule set whose list() has failed since a deploy',
    async play(fleet) {
      const oldWorker = fleet.launch((leases) =>
        scheduleEach(leases, 'sync', { list: () => [{ id: 1, cron: '* * * * *' }] }, () => {}),
      )
      await fleet.runMinutes(2)

      await fleet.advanceUntilSettled(oldWorker.leases.close())
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list: fail }, () => {}))
      await fleet.runMinutes(7)
    },
    problems: ['List broken sync', 'Run missed sync:1'],
    alerts: ['HoldfastListBroken sync', 'HoldfastNoWorker sync'],
  },
  {
    title: 'a schedule set whose rows are duplicated by a join',
    async play(fleet) {
      const rows = [1, 2].map((id) => ({ id, cron: '@daily' }))
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list: () => [...rows, ...rows] }, () => {}))
      await fleet.runMinutes(7)
    },
    problems: ['List broken sync'],
    alerts: ['HoldfastListBroken sync'],
  },
  {
    title: 'a schedule set with an invalid row that a deploy fixes',
    async play(fleet) {
      const launch = (cron: string) =>
        fleet.launch((leases) => scheduleEach(leases, 'sync', { list: () => [{ id: 1, cron }] }, () => {}))
      const oldWorker = launch('at noon')
      await fleet.runMinutes(1)

      await fleet.advanceUntilSettled(oldWorker.leases.close())
      launch('@daily')
      await fleet.runMinutes(7)
    },
    problems: [],
    alerts: [],
  },
  {
    // The web UI and the CLI report a wait for a permit only after an hour, and no wait here is that long.
    title: 'a schedule set that skips some runs because no permit is free',
    async play(fleet) {
      const list = () => [1, 2, 3].map((id) => ({ id, cron: '*/2 * * * *' }))
      // Three runs of 100 s each share one permit, and are due every 120 s.
      const work = () => new Promise<void>((resolve) => fleet.clock.setTimer(100_000, resolve))
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list, limit: 1 }, work))
      await fleet.runMinutes(1)
      expect(fleet.latestValues('holdfast_schedule_permit_skips_total')).toEqual({ sync: '0' })

      await fleet.runMinutes(10)
      const { length: skipCount } = fleet.events('run-skipped').filter(({ because }) => because === 'too-late')
      expect(fleet.latestValues('holdfast_schedule_permit_skips_total')).toEqual({ sync: String(skipCount) })
      expect(fleet.latestValues('holdfast_schedule_skips_total', 'too-late')).toEqual({ sync: String(skipCount) })

      // An entry whose next scheduled run falls due during its own run shows as missed until that run ends.
      await fleet.advanceUntil(() => fleet.time.nowMs % (2 * MINUTE_MS) < MINUTE_MS)
    },
    problems: [],
    alerts: ['HoldfastRunMissed sync'],
  },
  {
    title: 'a hung job',
    play: inTwoProcesses((leases) => leases.schedule('billing', MINUTE_MS, hang)),
    problems: ['Run missed billing'],
    alerts: ['HoldfastRunMissed billing'],
  },
  {
    title: 'a single run whose name has already run for another date',
    async play(fleet) {
      const launchAt = (ms: number) => fleet.launch((leases) => leases.schedule('sale', new Date(ms), () => {}))
      const worker = launchAt(fleet.clock.wallMs())
      await fleet.runMinutes(1)
      await fleet.advanceUntilSettled(worker.leases.close())

      launchAt(fleet.clock.wallMs() + 60 * MINUTE_MS)
      await fleet.runMinutes(7)
    },
    problems: ['Run missed sale'],
    alerts: ['HoldfastRunMissed sale'],
  },
  {
    title: 'tasks whose only worker has stopped',
    async play(fleet) {
      const worker = fleet.launch(startAllTaskKinds)
      await fleet.runMinutes(2)

      await fleet.advanceUntilSettled(worker.leases.close())
      await fleet.runMinutes(7, { isScraped: false })
    },
    problems: ['No leader mailer', 'No owner orders', 'Run missed billing'],
    alerts: ['HoldfastNoWorker billing', 'HoldfastNoWorker mailer', 'HoldfastNoWorker orders'],
  },
  {
    title: 'a job that is interrupted by a shutdown at every attempt',
    async play(fleet) {
      const scheduleExport = (leases: Leases) =>
        leases.schedule('export', '1 0 * * *', { restartInterrupted: true }, untilAborted)
      for (let starts = 0; starts < 14; starts++) {
        const worker = fleet.launch(scheduleExport)
        await fleet.runMinutes(2)
        await fleet.advanceUntilSettled(worker.leases.close())
      }
    },
    problems: ['Run failed export'],
    alerts: ['HoldfastRunFailed export'],
  },
  {
    title: 'a resumed job without a worker',
    async play(fleet) {
      const worker = fleet.launch((leases) => leases.schedule('billing', MINUTE_MS, () => {}))
      const operator = fleet.start().leases as Leases
      await fleet.runMinutes(1)

      await fleet.advanceUntilSettled(operator.pause('billing'))
      await fleet.runMinutes(3)

      await fleet.advanceUntilSettled(worker.leases.close())
      await fleet.advanceUntilSettled(operator.resume('billing'))
      await fleet.runMinutes(7, { isScraped: false })
    },
    problems: ['Run missed billing'],
    alerts: ['HoldfastNoWorker billing'],
  },
  {
    title: 'a nightly run that was skipped and will not be repeated',
    play: restartOnlyWorker('3 0 * * *', { maxLateMs: 10_000 }, 2 * MINUTE_MS),
    problems: ['Run missed billing'],
    alerts: ['HoldfastRunMissed billing'],
  },
  {
    title: 'a short restart of the only worker of a frequent job',
    play: restartOnlyWorker(10_000, {}, 25_000),
    problems: [],
    alerts: [],
  },
  {
    // The web UI and the CLI show the current state, in which the job runs again. Only the alert covers the past.
    title: 'a past outage of the only worker of a frequent job',
    async play(fleet) {
      const launch = () => fleet.launch((leases) => leases.schedule('billing', 10_000, () => {}))
      const worker = launch()
      await fleet.runMinutes(2)

      await fleet.advanceUntilSettled(worker.leases.close())
      await fleet.runMinutes(3, { isScraped: false })

      launch()
      await fleet.runMinutes(8)
    },
    problems: [],
    alerts: ['HoldfastRunMissed billing'],
  },
  {
    title: 'a leader that throws',
    play: inTwoProcesses((leases) => leases.elect('mailer', fail)),
    problems: ['No leader mailer'],
    alerts: ['HoldfastNoLeader mailer'],
  },
  {
    title: 'a leader that is killed again and again',
    async play(fleet) {
      // Each leader is killed 20 s into its term, and a new candidate replaces it.
      const launch = (): void => {
        const node = fleet.launch((leases) =>
          leases.elect('mailer', (lease) => {
            fleet.clock.setTimer(20_000, () => [fleet.kill(node), launch()])
            return untilAborted(lease)
          }),
        )
      }

      launch()
      launch()
      await fleet.runMinutes(10)
    },
    problems: ['Leader keeps changing mailer'],
    alerts: ['HoldfastLeaderKeepsChanging mailer'],
  },
  {
    title: 'a single candidate that is always killed before its second scrape',
    async play(fleet) {
      for (let starts = 0; starts < 9; starts++) {
        const node = fleet.launch((leases) => leases.elect('mailer', untilAborted))
        await fleet.runMinutes(0.5)
        fleet.kill(node)
        await fleet.runMinutes(1, { isScraped: false })
      }

      fleet.launch((leases) => leases.elect('mailer', untilAborted))
      await fleet.runMinutes(0.5)
    },
    problems: ['Leader keeps changing mailer'],
    alerts: ['HoldfastLeaderKeepsChanging mailer'],
  },
  {
    title: 'a partition without an owner',
    play: inTwoProcesses((leases) =>
      leases.partition('orders', { count: 4 }, (lease) => (lease.partition === 3 ? fail() : untilAborted(lease))),
    ),
    problems: ['No owner orders'],
    alerts: ['HoldfastNoOwner orders'],
  },
  {
    title: 'a stuck key among busy ones',
    async play(fleet) {
      let id = 100
      fleet.launch((leases) => leases.hold('account:7', hang))
      fleet.launch((leases) => {
        fleet.callEvery(30_000, () => leases.hold('account:7', () => {}))
        fleet.callEvery(1_000, () => leases.hold(`account:${id++}`, () => {}))
      })
      await fleet.runMinutes(18)
    },
    problems: ['Key stuck account:7'],
    alerts: ['HoldfastKeyStuck account'],
    webUiWaitMs: 30_000,
  },
  {
    title: 'a store that is down',
    async play(fleet) {
      fleet.launch(startAllTaskKinds)
      await fleet.runMinutes(2)

      fleet.network.hang()
      await fleet.runMinutes(10)
    },
    problems: ['Store down'],
    alerts: ['HoldfastStoreDown'],
    webUiWaitMs: 10_000,
  },
  {
    title: 'a store that refuses locks while a schedule waits for its next run',
    async play(fleet) {
      fleet.store = { ...fleet.network, findRefusal: async () => 'it is full' }
      fleet.launch((leases) => leases.schedule('report', '0 0 1 7 *', () => {}))
      await fleet.runMinutes(5)
    },
    problems: ['Store down'],
    alerts: ['HoldfastStoreDown'],
  },
  {
    title: 'a cache whose Redis is down',
    async play(fleet) {
      const cache = createCache({ store: redisCacheStore(deadRedis), clock: fleet.clock })
      const users = cache.namespace('users', { load: (id: number) => id })
      fleet.callEvery(5_000, () => users.get(1))
      await fleet.runMinutes(6)
    },
    problems: [],
    alerts: ['HoldfastCacheDown'],
  },
  {
    title: 'a healthy rolling deploy',
    async play(fleet) {
      const oldWorkers = Array.from({ length: 7 }, () => fleet.launch(startAllTaskKinds))
      await fleet.runMinutes(1)

      for (const node of oldWorkers) {
        fleet.launch(startAllTaskKinds)
        await fleet.advanceUntilSettled(node.leases.close())
        await fleet.runMinutes(0.5)
      }
      await fleet.runMinutes(6)
    },
    problems: [],
    alerts: [],
  },
]

// Vitest would truncate `$title`, but not `%s`.
const titledIncidents = INCIDENTS.map((incident) => [incident.title, incident] as const)

it.each(titledIncidents)('the web UI, the CLI and the alerts agree on %s', async (_, incident) => {
  const { play, problems, alerts, webUiWaitMs = 0 } = incident
  const fleet = new Fleet()

  await play(fleet)
  const firedAlerts = fleet.evaluateAlerts({ includePast: alerts.length === 0 })
  const webUiProblems = await fleet.readWebUiProblems(webUiWaitMs)
  const checkResult = await fleet.runCheckCommand()

  expect(firedAlerts, 'the alerts').toEqual(alerts)
  expect(webUiProblems, 'the web UI').toEqual(problems)
  expect(checkResult, 'holdfast check').toEqual({ problems, exitCode: problems.length > 0 ? 1 : 0 })
})
