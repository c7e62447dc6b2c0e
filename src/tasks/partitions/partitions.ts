// The object that `leases.partition` returns. It maps ids to partitions and runs one call per id at a time.
import { checkFunction } from '../../core/checks.js'
import { InvalidArgumentError, LeaseLostError, type Outcome } from '../../core/errors.js'
import { BackgroundTask } from '../task.js'
import type { Group } from './group.js'
import { Member } from './member.js'
import { Partition } from './partition.js'
import { partitionOf } from './plan.js'
import { type KeyOwners, NotOwnerError, type PartitionLease } from './types.js'

type Call<T> = (lease: PartitionLease) => T | PromiseLike<T>

export class LocalPartitions implements KeyOwners {
  readonly #partitions: readonly Partition[]
  readonly #task: BackgroundTask
  /** For each busy id, a promise that resolves when its last call has ended. */
  readonly #lastCalls = new Map<string, Promise<unknown>>()

  constructor(group: Group) {
    this.#partitions = Array.from({ length: group.count }, (_, number) => new Partition(group, number))
    this.#task = new BackgroundTask(group.host, group.name, (task) => new Member(group, this.#partitions, task).run())
    group.host.context.taskKinds.add(group.name, 'partition', this.#task.done)
  }

  get owned(): readonly number[] {
    return this.#partitions.filter(({ lease }) => lease !== undefined).map(({ number }) => number)
  }

  partitionOf(id: string | number): number {
    if (typeof id !== 'string' && !Number.isSafeInteger(id))
      throw new InvalidArgumentError('id', id, 'must be a string or a whole number')
    return partitionOf(String(id), this.#partitions.length)
  }

  leaseOf(id: string | number): PartitionLease | undefined {
    return this.#partitions[this.partitionOf(id)]?.lease
  }

  leaseForWrite(id: string): PartitionLease | undefined {
    const partition = this.#partitions[this.partitionOf(id)] as Partition
    return this.#lastCalls.has(id) ? partition.ownership?.leaseOfCalls : partition.lease
  }

  async run<T>(id: string | number, work: Call<T>): Promise<T> {
    const partition = this.#partitions[this.partitionOf(id)] as Partition
    checkFunction('work', work)
    const outcome =
      partition.lease === undefined ? undefined : await this.#enqueue(String(id), () => callAsOwner(partition, work))
    if (outcome === undefined) throw new NotOwnerError(this.#task.key, partition.number, await partition.otherOwner())
    if (outcome.is === 'threw') throw outcome.error
    return outcome.value as T
  }

  stop(): Promise<void> {
    return this.#task.stop()
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop()
  }

  /** Calls `start` after all earlier calls for this id. `start` must not reject. */
  async #enqueue<T>(id: string, start: () => Promise<T>): Promise<T> {
    const call = Promise.resolve(this.#lastCalls.get(id)).then(start)
    this.#lastCalls.set(id, call)
    const result = await call
    if (this.#lastCalls.get(id) === call) this.#lastCalls.delete(id)
    return result
  }
}

/** Returns undefined if the partition moved to another process while the call was queued. */
async function callAsOwner(partition: Partition, work: Call<unknown>): Promise<Outcome | undefined> {
  const { lease, ownership } = partition
  if (lease === undefined || ownership === undefined) return undefined
  const { calls } = ownership
  const call = outcomeUnder(lease, work)
  calls.add(call)
  const outcome = await call
  calls.delete(call)
  return outcome
}

/** As in `hold`, a lost lease fails the call: a value from memory may be older than a write of the next owner. */
async function outcomeUnder(lease: PartitionLease, work: Call<unknown>): Promise<Outcome> {
  let outcome: Outcome
  try {
    outcome = { is: 'returned', value: await work(lease) }
  } catch (error) {
    outcome = { is: 'threw', error }
  }
  try {
    lease.assertHeld()
    return outcome
  } catch (lost) {
    // Many calls share the lease, so each call gets a new error that carries its outcome.
    const error = new LeaseLostError(lease.key, lease.token, (lost as LeaseLostError).reason)
    error.outcome = outcome
    return { is: 'threw', error }
  }
}
