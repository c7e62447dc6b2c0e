// One call can renew many leases, which must neither exhaust the connection pool nor all time out together. So the
// renewals are sent in batches with limited concurrency, and the finished ones are reported before the call times out.
//
// Uncontended leases share a bulk write (the fast path). The others need a compare-and-swap per key (the slow path).
import type { Clock } from '../../../core/clock.js'
import { StoreError } from '../../../core/errors.js'
import { JobQueue } from '../../../core/job-queue.js'
import { groupBy, splitIntoChunks } from '../../../core/lists.js'
import { memoize } from '../../../core/maps.js'
import type { RenewOutcome, RenewRequest } from '../../../protocol/contract.js'
import { renewEach } from '../../shared/common.js'
import type { DriverRequest } from '../driver/driver.js'
import type { FastPath } from './fast-path.js'

/** Leaves most of the driver's default pool of 100 connections to the application. */
const CONCURRENCY_MAX = 16
const BATCH_SIZE = 50
/** No batch starts after this fraction of its call's timeout. Holdfast's client retries the remaining renewals. */
const START_DEADLINE_FRACTION = 0.5

export class RenewalBatcher {
  readonly #queue = new JobQueue(CONCURRENCY_MAX)
  readonly #fastPath: FastPath
  readonly #clock: Clock

  constructor(fastPath: FastPath, clock: Clock) {
    this.#fastPath = fastPath
    this.#clock = clock
  }

  send(
    leases: readonly RenewRequest[],
    request: DriverRequest,
    timeoutMs: number | undefined,
    renewOnSlowPath: (lease: RenewRequest) => Promise<RenewOutcome>,
  ): Promise<RenewOutcome[]> {
    const startDeadlineMonoMs = this.#clock.monoMs() + START_DEADLINE_FRACTION * (timeoutMs ?? Number.POSITIVE_INFINITY)
    const enqueue = <T>(run: () => Promise<T>): Promise<T> => this.#enqueue(run, startDeadlineMonoMs)

    const batchOutcomesByLease = new Map<RenewRequest, Promise<Map<RenewRequest, RenewOutcome>>>()
    const fastPathLeases = leases.filter((lease) => this.#fastPath.canRenew(lease))
    for (const batch of splitIntoChunks(fastPathLeases, BATCH_SIZE)) {
      const outcomes = enqueue(() => this.#renewBatch(batch, request))
      for (const lease of batch) batchOutcomesByLease.set(lease, outcomes)
    }

    // The holders of a semaphore share a document. Their renewals start together, so that they can share a write.
    const slowPathLeasesByKey = groupBy(
      leases.filter((lease) => !batchOutcomesByLease.has(lease)),
      ({ key }) => key,
    )
    const renewKeyOnce = memoize((key: string) =>
      enqueue(async () => {
        const outcomeByLease = new Map(slowPathLeasesByKey.get(key)?.map((lease) => [lease, renewOnSlowPath(lease)]))
        await Promise.allSettled(outcomeByLease.values())
        return outcomeByLease
      }),
    )

    return renewEach(leases, async (lease) => {
      const outcomes = await (batchOutcomesByLease.get(lease) ?? renewKeyOnce(lease.key))
      // A lease has no outcome if the fast path found that its document had changed.
      return outcomes.get(lease) ?? enqueue(() => renewOnSlowPath(lease))
    })
  }

  #enqueue<T>(run: () => Promise<T>, startDeadlineMonoMs: number): Promise<T> {
    return new Promise((resolve, reject) =>
      this.#queue.add(async () => {
        if (this.#clock.monoMs() > startDeadlineMonoMs) return reject(postponedError())
        return run().then(resolve, reject)
      }),
    )
  }

  /**
   * Tries the fast path twice. After a timeout, the client retries renewals that are still in flight, and the retries
   * find a changed document. Sending them all down the slow path would add load to a server that is already slow.
   */
  async #renewBatch(batch: readonly RenewRequest[], request: DriverRequest): Promise<Map<RenewRequest, RenewOutcome>> {
    const firstOutcomes = await this.#fastPath.renew(batch, request)
    const leasesToRetry = batch.filter((lease) => !firstOutcomes.has(lease) && this.#fastPath.canRenew(lease))
    return new Map([...firstOutcomes, ...(await this.#fastPath.renew(leasesToRetry, request))])
  }
}

const postponedError = (): StoreError =>
  new StoreError('a renewal was postponed, because MongoDB is busy with earlier renewals: check its load', {
    outcome: 'none',
  })
