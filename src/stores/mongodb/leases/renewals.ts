// Sends the renewals of a call in portions, so that the finished ones are reported before the call times out.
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
const AT_ONCE = 16
const PORTION = 50
/** No portion starts after this share of its call's timeout. The client sends the remaining renewals again. */
const START_WITHIN = 0.5

export class RenewalBatcher {
  readonly #queue = new JobQueue(AT_ONCE)
  readonly #fastPath: FastPath
  readonly #clock: Clock

  constructor(fastPath: FastPath, clock: Clock) {
    this.#fastPath = fastPath
    this.#clock = clock
  }

  /** `step` renews a lease that the fast path cannot. */
  send(
    leases: readonly RenewRequest[],
    request: DriverRequest,
    timeoutMs: number | undefined,
    step: (lease: RenewRequest) => Promise<RenewOutcome>,
  ): Promise<RenewOutcome[]> {
    const lastStartMs = this.#clock.monoMs() + START_WITHIN * (timeoutMs ?? Number.POSITIVE_INFINITY)
    const inTurn = <T>(run: () => Promise<T>): Promise<T> =>
      new Promise((resolve, reject) =>
        this.#queue.add(async () =>
          this.#clock.monoMs() > lastStartMs ? reject(postponedError()) : run().then(resolve, reject),
        ),
      )

    const portions = new Map<RenewRequest, Promise<Map<RenewRequest, RenewOutcome>>>()
    const uncontended = leases.filter((lease) => this.#fastPath.canRenew(lease))
    for (const portion of splitIntoChunks(uncontended, PORTION)) {
      const outcomes = inTurn(() => this.#renewPortion(portion, request))
      for (const lease of portion) portions.set(lease, outcomes)
    }
    // The holders of a semaphore share a document. Their steps start together, and so share a swap.
    const others = groupBy(
      leases.filter((lease) => !portions.has(lease)),
      ({ key }) => key,
    )
    const stepsOf = memoize((key: string) =>
      inTurn(async () => {
        const steps = new Map(others.get(key)?.map((lease) => [lease, step(lease)]))
        await Promise.allSettled(steps.values())
        return steps
      }),
    )
    return renewEach(leases, async (lease) => {
      const outcomes = await (portions.get(lease) ?? stepsOf(lease.key))
      return outcomes.get(lease) ?? inTurn(() => step(lease))
    })
  }

  /**
   * After a timeout, the client repeats renewals that are still in flight, and these find a new version. Without the
   * second attempt each would need a whole step, which would slow a slow server further.
   */
  async #renewPortion(
    portion: readonly RenewRequest[],
    request: DriverRequest,
  ): Promise<Map<RenewRequest, RenewOutcome>> {
    const first = await this.#fastPath.renew(portion, request)
    const left = portion.filter((lease) => !first.has(lease) && this.#fastPath.canRenew(lease))
    return new Map([...first, ...(await this.#fastPath.renew(left, request))])
  }
}

const postponedError = (): StoreError =>
  new StoreError('a renewal was postponed, because MongoDB is busy with earlier renewals: check its load', {
    outcome: 'none',
  })
