// A cluster with a client for an operator, which reads a health snapshot as a newly opened web UI does.
import type { ClientContext } from '../../../src/client/context.js'
import { sleep } from '../../../src/core/sleep.js'
import type { OperatorClient } from '../../../src/index.js'
import { HealthReader } from '../../../src/tasks/health/health-reader.js'
import { detectProblems } from '../../../src/tasks/health/problems.js'
import type { TaskStatus } from '../../../src/tasks/health/status.js'
import { Cluster, MIDNIGHT, type Node } from '../cluster.js'

export const [SECOND, MINUTE, HOUR, DAY] = [1_000, 60_000, 3_600_000, 86_400_000]

export const getClientContext = ({ leases }: Pick<Node, 'leases'>): ClientContext => Object(leases).internals.context

export const sleepOn = ({ process }: Node, ms: number): Promise<void> => sleep(process.clock, ms)

export class ObservedCluster extends Cluster {
  readonly observer = this.start({ holder: 'operator' })

  /** Lets time pass until `ms` after midnight. */
  advanceTo(ms: number): Promise<void> {
    return this.advance(ms - this.time.nowMs)
  }

  operate(action: 'runNow' | 'pause' | 'resume' | 'forget', name = 'job'): Promise<boolean> {
    return this.advanceUntilSettled((this.observer.leases as OperatorClient)[action](name))
  }

  readHealth() {
    return this.advanceUntilSettled(new HealthReader(getClientContext(this.observer)).read())
  }

  async readTaskStatus<Kind extends TaskStatus['kind']>(kind: Kind) {
    return (await this.readHealth()).tasks.find((task) => task.kind === kind) as Extract<TaskStatus, { kind: Kind }>
  }

  async readProblems(): Promise<string[]> {
    return detectProblems(await this.readHealth()).map(({ name, detail }) => `${name}: ${detail}`)
  }

  /** The names of the problems at each of the reads during `ms`. A read without a problem gives an empty string. */
  async watchProblems(ms: number, everyMs = 2 * SECOND): Promise<string[]> {
    const seen = new Set<string>()
    for (const untilMs = this.time.nowMs + ms; this.time.nowMs < untilMs; await this.advance(everyMs))
      seen.add((await this.readProblems()).map((problem) => problem.split(':')[0]).join())
    return [...seen]
  }

  async listKeys(): Promise<string[]> {
    const keys: string[] = []
    for await (const { key } of this.store.list()) keys.push(key)
    return keys
  }
}

export const msSinceMidnight = (date: Date): number => date.getTime() - MIDNIGHT
