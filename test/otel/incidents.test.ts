// What a newly opened page, `holdfast check` and the shipped alerts say about each incident. Simulated processes play
// the incident in virtual time, and their metrics go through the Prometheus exporter to `promtool`.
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
import {
  fixed,
  type LeaseClient,
  type OperatorClient,
  type Schedule,
  type ScheduleOptions,
  scheduleEach,
  systemClock,
} from '../../src/index.js'
import { OtelObserver } from '../../src/otel/observer.js'
import { redisCacheStore } from '../../src/stores/redis/index.js'
import { faultyStore } from '../../src/testing/index.js'
import { createUi } from '../../src/ui/index.js'
import { RedisServer } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import { Cluster, type Node, untilAborted } from '../tasks/cluster.js'
import { findFiringAlerts } from './promtool.js'

// The command gets the simulated store instead of opening a URL.
vi.mock('../../src/cli/connect.js', async (original) => ({ ...(await original<object>()), connectAs: vi.fn() }))

const MINUTE = 60_000
const SCRAPE_MS = 30_000

/** The processes of an application. One exporter serves the metrics of all that are alive. */
class Fleet extends Cluster {
  readonly network = faultyStore(this.store, { clock: this.clock })
  readonly #reader = new PrometheusExporter({ preventServerStart: true })
  readonly #series = new Map<string, string[]>()
  readonly #readables = new Map<Node, unknown[]>()
  #scrapes = 0

  constructor() {
    super()
    this.store = this.network
    const realClock = { ...systemClock }
    onTestFinished(() => void Object.assign(systemClock, realClock))
    Object.assign(systemClock, this.clock)
    metrics.disable()
    metrics.setGlobalMeterProvider(new MeterProvider({ readers: [this.#reader] }))
    telemetry.readables.clear()
    telemetry.sets = []
    telemetry.observer = new OtelObserver()
  }

  launch(begin: (leases: LeaseClient) => unknown): Node {
    const before = telemetry.readables.size
    const node = this.start()
    begin(node.leases)
    this.#readables.set(node, [...telemetry.readables].slice(before))
    return node
  }

  kill(node: Node): void {
    node.process.crash()
    for (const readable of this.#readables.get(node) ?? []) telemetry.readables.delete(readable as never)
  }

  every(ms: number, call: () => unknown): void {
    this.clock.setTimer(ms, () => {
      Promise.resolve(call()).catch(() => {})
      this.every(ms, call)
    })
  }

  /** Without `isScraped`, the series disappear, as they do when the last process has exited. */
  async pass(minutes: number, isScraped = true): Promise<void> {
    for (let left = (minutes * MINUTE) / SCRAPE_MS; left > 0; left--, this.#scrapes++) {
      await this.advance(SCRAPE_MS)
      const text = isScraped ? new PrometheusSerializer().serialize((await this.#reader.collect()).resourceMetrics) : ''
      for (const [, name = '', value = ''] of text.matchAll(/^(holdfast.*\}) (\S+)/gm)) {
        const values = this.#series.get(name) ?? []
        values[this.#scrapes] = value
        this.#series.set(name, values)
      }
    }
  }

  /** The latest values of a metric, by group. */
  valuesOf(metric: string, label = ''): Record<string, unknown> {
    const series = [...this.#series].filter(([name]) => name.startsWith(`${metric}{`) && name.includes(label))
    return Object.fromEntries(series.map(([name, values]) => [/group="(.*?)"/.exec(name)?.[1], values.at(-1)]))
  }

  /** The alerts that fire now. With `isEver`, those that have fired at any time. */
  alerts(isEver: boolean): string[] {
    const series = Array.from(this.#series, ([name, values]) => [
      name,
      `${Array.from(values, (v) => v ?? '_').join(' ')} stale`,
    ])
    const minutes = Math.floor(((this.#scrapes - 1) * SCRAPE_MS) / MINUTE)
    const fired = findFiringAlerts(Object.fromEntries(series), minutes, {
      sinceMinutes: isEver ? minutes : 0,
      interval: `${SCRAPE_MS}ms`,
    })
    return fired.map(({ alertname, holdfast_group }) => `${alertname} ${holdfast_group ?? ''}`.trim()).sort()
  }

  /** The problems on a page that is opened now, and then stays open for `ms`. */
  async page(ms: number): Promise<string[]> {
    const ui = createUi({ leases: this.start().leases })
    const ask = async () => (await ui.fetch(new Request('http://localhost/?data=list'))).json()
    for (const endMs = this.clock.monoMs() + ms; this.clock.monoMs() < endMs; await this.advance(2_000))
      await this.advanceUntilSettled(ask())
    return namesOf(await this.advanceUntilSettled(ask()))
  }

  async check(): Promise<{ problems: string[]; exitCode: unknown }> {
    const store = { ...this.start().network, close: async () => {} }
    vi.mocked(connectAs).mockResolvedValue({ store, shown: 'memory' } as never)
    const program = new Command()
    addCheck(program)
    const write = vi.spyOn(process.stdout, 'write').mockReturnValue(true)
    try {
      await this.advanceUntilSettled(program.parseAsync(['check', '--json'], { from: 'user' }))
      return { problems: namesOf(JSON.parse(String(write.mock.lastCall?.[0]))), exitCode: process.exitCode ?? 0 }
    } finally {
      write.mockRestore()
      process.exitCode = undefined
    }
  }
}

const namesOf = (answer: unknown): string[] =>
  (answer as { problems: { name: string; key: string }[] }).problems.map(({ name, key }) => `${name} ${key}`.trim())

const forever = (): Promise<never> => new Promise(() => {})
const failing = (): Promise<never> => Promise.reject(new Error('no such table'))

function everyTask(leases: LeaseClient): void {
  leases.schedule('billing', MINUTE, () => {})
  leases.elect('mailer', untilAborted)
  leases.partition('orders', { count: 2 }, untilAborted)
}

/** Two processes do the same for ten minutes. */
const inTwo = (begin: (leases: LeaseClient) => unknown) => (fleet: Fleet) => {
  fleet.launch(begin)
  fleet.launch(begin)
  return fleet.pass(10)
}

/** The only worker stops after two minutes, and the next one starts `gapMs` later. */
const restart = (when: Schedule, options: ScheduleOptions, gapMs: number) => async (fleet: Fleet) => {
  const launch = () => fleet.launch((leases) => leases.schedule('billing', when, options, () => {}))
  const worker = launch()
  await fleet.pass(2)
  await fleet.advanceUntilSettled(worker.leases.close())
  await fleet.advance(gapMs)
  launch()
  await fleet.pass(8)
}

/** A client whose server has stopped. It is made in real time, before a fleet replaces the system clock. */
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
  /** What the web UI and the CLI say. */
  readonly problems: readonly string[]
  readonly alerts: readonly string[]
  /** How long the web UI may need. By default its first response counts. */
  readonly pageMs?: number
}

const INCIDENTS: Incident[] = [
  {
    title: 'a failing job',
    play: inTwo((leases) => leases.schedule('billing', MINUTE, failing)),
    problems: ['Run failed billing'],
    alerts: ['HoldfastRunFailed billing'],
  },
  {
    title: 'a job whose attempts all fail, every other minute',
    play: inTwo((leases) =>
      leases.schedule('billing', 2 * MINUTE, { retryFailed: fixed({ delayMs: 20_000, maxAttempts: 3 }) }, failing),
    ),
    problems: ['Run failed billing'],
    alerts: ['HoldfastRunFailed billing'],
  },
  {
    title: 'one failing entry among 120 of a set, beside a paused one',
    async play(fleet) {
      const list = () => Array.from({ length: 120 }, (_, id) => ({ id, cron: '1 * * * *' }))
      const { leases } = fleet.launch((each) =>
        scheduleEach(each, 'sync', { list, limit: 3 }, ({ id }) => id === 119 && failing()),
      )
      await fleet.pass(0.5)
      await fleet.advanceUntilSettled((leases as OperatorClient).pause('sync:0'))
      await fleet.pass(8)
      expect(fleet.valuesOf('holdfast_schedule_paused')).toEqual({ sync: '0' })
      expect(fleet.valuesOf('holdfast_task_active')).toEqual({ sync: '120' })
      expect(fleet.valuesOf('holdfast_lease_hold_duration_count')).toEqual({ sync: expect.any(String) })
    },
    problems: ['Run failed sync:119'],
    alerts: ['HoldfastRunFailed sync'],
  },
  {
    title: 'a set whose runs wait ten minutes for its permit',
    async play(fleet) {
      const list = () => [1, 2, 3].map((id) => ({ id, cron: '1 * * * *' }))
      for (let count = 0; count < 2; count++)
        fleet.launch((leases) => scheduleEach(leases, 'sync', { list, limit: 1 }, forever))
      await fleet.pass(18)
      expect(fleet.valuesOf('holdfast_lease_held')).toEqual({ sync: '1' })
    },
    problems: [],
    alerts: [],
  },
  {
    title: 'a set whose last entry is removed',
    async play(fleet) {
      const rows = [{ id: 1, cron: '* * * * *' }]
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list: () => rows }, () => {}))
      await fleet.pass(2)
      rows.pop()
      await fleet.pass(8)
    },
    problems: [],
    alerts: [],
  },
  {
    title: 'a set whose list fails since a deploy',
    async play(fleet) {
      const old = fleet.launch((leases) =>
        scheduleEach(leases, 'sync', { list: () => [{ id: 1, cron: '* * * * *' }] }, () => {}),
      )
      await fleet.pass(2)
      await fleet.advanceUntilSettled(old.leases.close())
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list: failing }, () => {}))
      await fleet.pass(7)
    },
    problems: ['List broken sync', 'Run missed sync:1'],
    alerts: ['HoldfastListBroken sync', 'HoldfastNoWorker sync'],
  },
  {
    title: 'a set whose rows are doubled by a join',
    async play(fleet) {
      const rows = [1, 2].map((id) => ({ id, cron: '@daily' }))
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list: () => [...rows, ...rows] }, () => {}))
      await fleet.pass(7)
    },
    problems: ['List broken sync'],
    alerts: ['HoldfastListBroken sync'],
  },
  {
    title: 'a set with an invalid row that a deploy mends',
    async play(fleet) {
      const launch = (cron: string) =>
        fleet.launch((leases) => scheduleEach(leases, 'sync', { list: () => [{ id: 1, cron }] }, () => {}))
      const old = launch('at noon')
      await fleet.pass(1)
      await fleet.advanceUntilSettled(old.leases.close())
      launch('@daily')
      await fleet.pass(7)
    },
    problems: [],
    alerts: [],
  },
  {
    // No wait reaches the hour after which the web UI and the CLI show it.
    title: 'a set that skips runs for want of a permit, while others succeed',
    async play(fleet) {
      const list = () => [1, 2, 3].map((id) => ({ id, cron: '*/2 * * * *' }))
      const work = () => new Promise<void>((done) => fleet.clock.setTimer(100_000, done))
      fleet.launch((leases) => scheduleEach(leases, 'sync', { list, limit: 1 }, work))
      await fleet.pass(1)
      expect(fleet.valuesOf('holdfast_schedule_permit_skips_total')).toEqual({ sync: '0' })
      await fleet.pass(10)
      const { length } = fleet.events('run-skipped').filter(({ because }) => because === 'too-late')
      expect(fleet.valuesOf('holdfast_schedule_permit_skips_total')).toEqual({ sync: String(length) })
      expect(fleet.valuesOf('holdfast_schedule_skips_total', 'too-late')).toEqual({ sync: String(length) })
      // An entry whose next time passes during its own run shows as missed until that run ends.
      await fleet.advanceUntil(() => fleet.time.nowMs % (2 * MINUTE) < MINUTE)
    },
    problems: [],
    alerts: ['HoldfastRunMissed sync'],
  },
  {
    title: 'a hung job',
    play: inTwo((leases) => leases.schedule('billing', MINUTE, forever)),
    problems: ['Run missed billing'],
    alerts: ['HoldfastRunMissed billing'],
  },
  {
    title: 'no worker',
    async play(fleet) {
      const worker = fleet.launch(everyTask)
      await fleet.pass(2)
      await fleet.advanceUntilSettled(worker.leases.close())
      await fleet.pass(7, false)
    },
    problems: ['No leader mailer', 'No owner orders', 'Run missed billing'],
    alerts: ['HoldfastNoWorker billing', 'HoldfastNoWorker mailer', 'HoldfastNoWorker orders'],
  },
  {
    title: 'a job that shutdowns keep from finishing',
    async play(fleet) {
      const work = (leases: LeaseClient) =>
        leases.schedule('export', '1 0 * * *', { restartInterrupted: true }, untilAborted)
      for (let starts = 0; starts < 14; starts++) {
        const worker = fleet.launch(work)
        await fleet.pass(2)
        await fleet.advanceUntilSettled(worker.leases.close())
      }
    },
    problems: ['Run failed export'],
    alerts: ['HoldfastRunFailed export'],
  },
  {
    title: 'a resumed job without a worker',
    async play(fleet) {
      const worker = fleet.launch((leases) => leases.schedule('billing', MINUTE, () => {}))
      const operator = fleet.start().leases as OperatorClient
      await fleet.pass(1)
      await fleet.advanceUntilSettled(operator.pause('billing'))
      await fleet.pass(3)
      await fleet.advanceUntilSettled(worker.leases.close())
      await fleet.advanceUntilSettled(operator.resume('billing'))
      await fleet.pass(7, false)
    },
    problems: ['Run missed billing'],
    alerts: ['HoldfastNoWorker billing'],
  },
  {
    title: 'a nightly run that was skipped for good',
    play: restart('3 0 * * *', { maxLateMs: 10_000 }, 2 * MINUTE),
    problems: ['Run missed billing'],
    alerts: ['HoldfastRunMissed billing'],
  },
  {
    title: 'a short restart of the only worker of a frequent job',
    play: restart(10_000, {}, 25_000),
    problems: [],
    alerts: [],
  },
  {
    // The page and the command show the present, in which the job runs again. Only the alert looks back.
    title: 'an outage of the only worker of a frequent job, after it has ended',
    async play(fleet) {
      const launch = () => fleet.launch((leases) => leases.schedule('billing', 10_000, () => {}))
      const worker = launch()
      await fleet.pass(2)
      await fleet.advanceUntilSettled(worker.leases.close())
      await fleet.pass(3, false)
      launch()
      await fleet.pass(8)
    },
    problems: [],
    alerts: ['HoldfastRunMissed billing'],
  },
  {
    title: 'a leader that throws',
    play: inTwo((leases) => leases.elect('mailer', failing)),
    problems: ['No leader mailer'],
    alerts: ['HoldfastNoLeader mailer'],
  },
  {
    title: 'a leader that is killed again and again',
    async play(fleet) {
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
      await fleet.pass(10)
    },
    problems: ['Leader keeps changing mailer'],
    alerts: ['HoldfastLeaderKeepsChanging mailer'],
  },
  {
    title: 'an only candidate that never lives to its second scrape',
    async play(fleet) {
      for (let starts = 0; starts < 9; starts++) {
        const node = fleet.launch((leases) => leases.elect('mailer', untilAborted))
        await fleet.pass(0.5)
        fleet.kill(node)
        await fleet.pass(1, false)
      }
      fleet.launch((leases) => leases.elect('mailer', untilAborted))
      await fleet.pass(0.5)
    },
    problems: ['Leader keeps changing mailer'],
    alerts: ['HoldfastLeaderKeepsChanging mailer'],
  },
  {
    title: 'a partition without an owner',
    play: inTwo((leases) =>
      leases.partition('orders', { count: 4 }, (lease) => (lease.partition === 3 ? failing() : untilAborted(lease))),
    ),
    problems: ['No owner orders'],
    alerts: ['HoldfastNoOwner orders'],
  },
  {
    title: 'a stuck key among busy ones',
    async play(fleet) {
      let id = 100
      fleet.launch((leases) => leases.hold('account:7', forever))
      fleet.launch((leases) => {
        fleet.every(30_000, () => leases.hold('account:7', () => {}))
        fleet.every(1_000, () => leases.hold(`account:${id++}`, () => {}))
      })
      await fleet.pass(18)
    },
    problems: ['Key stuck account:7'],
    alerts: ['HoldfastKeyStuck account'],
    pageMs: 30_000,
  },
  {
    title: 'the store down',
    async play(fleet) {
      fleet.launch(everyTask)
      await fleet.pass(2)
      fleet.network.hang()
      await fleet.pass(10)
    },
    problems: ['Store down'],
    alerts: ['HoldfastStoreDown'],
    pageMs: 10_000,
  },
  {
    title: 'the cache down',
    async play(fleet) {
      const cache = createCache({ store: redisCacheStore(deadRedis), clock: fleet.clock, onEvent() {} })
      const users = cache.namespace('users', { load: (id: number) => id })
      fleet.every(5_000, () => users.get(1))
      await fleet.pass(6)
    },
    problems: [],
    alerts: ['HoldfastCacheDown'],
  },
  {
    title: 'a healthy deploy',
    async play(fleet) {
      const old = Array.from({ length: 7 }, () => fleet.launch(everyTask))
      await fleet.pass(1)
      for (const node of old) {
        fleet.launch(everyTask)
        await fleet.advanceUntilSettled(node.leases.close())
        await fleet.pass(0.5)
      }
      await fleet.pass(6)
    },
    problems: [],
    alerts: [],
  },
]

it.each(INCIDENTS)('the web UI, the CLI and the alerts agree on $title', async (incident) => {
  const { play, problems, alerts, pageMs = 0 } = incident
  const fleet = new Fleet()
  await play(fleet)
  const fired = fleet.alerts(alerts.length === 0)
  expect({ alerts: fired, page: await fleet.page(pageMs), check: await fleet.check() }).toEqual({
    alerts,
    page: problems,
    check: { problems, exitCode: Math.sign(problems.length) },
  })
})
