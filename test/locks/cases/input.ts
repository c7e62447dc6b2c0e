// Known failures of lock libraries that concern arguments: invalid or very long durations, and unusual keys.
import { type ClientCase, check } from './case.js'

const DAY_MS = 86_400_000
/** The longest delay of `setTimeout`, almost 25 days. A longer delay overflows, and the timer fires immediately. */
const TIMER_MS_MAX = 2 ** 31 - 1

/** Counts the fake timers that are still set. The test file supplies it, because only it knows the fake clock. */
let countPendingTimers = () => 0
export function setTimerCounter(count: () => number): void {
  countPendingTimers = count
}

const isInvalidOptionError = (error: unknown, option: string) =>
  error instanceof Error && 'option' in error && error.option === option && error.message.startsWith(option)

export const inputCases: ClientCase[] = [
  {
    title: 'an invalid ttlMs is rejected with an error that names it, before anything is sent',
    naiveFailure: /ttlMs NaN was not rejected by name/,
    async run({ client, net, settleWithin }) {
      const leases = client()

      for (const ttlMs of [Number.NaN, Number.POSITIVE_INFINITY, 0, -1, '1000', null, 1e-3] as number[]) {
        const { error } = await settleWithin(leases.acquire('k', { ttlMs, waitMs: 500 }), 2_000)
        check(isInvalidOptionError(error, 'ttlMs'), `ttlMs ${ttlMs} was not rejected by name: ${error}`)
      }
      check(net.calls.length === 0, 'a request was sent with an invalid TTL')
    },
  },
  {
    title: 'a fractional TTL is rounded up before it is stored',
    naiveFailure: /keeps 1234.5 ms/,
    async run({ client, memory }) {
      const lease = await client().acquire('k', { ttlMs: 1234.5 })

      const record = await memory.inspect('k')
      check(record?.ttlMs === 1235, `the store keeps ${record?.ttlMs} ms`)
      await lease.release()
    },
  },
  // The naive client's wait overflows above TIMER_MS_MAX, and its renewal interval (half the TTL) above twice that.
  ...(
    [
      [40 * DAY_MS, /the wait timed out immediately/],
      [100 * DAY_MS, /3000 renewals within 3 s/],
      [TIMER_MS_MAX, /timers left behind/],
      [TIMER_MS_MAX + 1, /the wait timed out immediately/],
      [2 * (TIMER_MS_MAX + 1), /3000 renewals within 3 s/],
    ] as const
  ).map(
    ([durationMs, naiveFailure]): ClientCase => ({
      title: `a TTL and a wait of ${durationMs} ms cause neither a burst of renewals nor an immediate timeout`,
      naiveFailure,
      async run({ client, net, advance }) {
        const lease = await client().acquire('k', { ttlMs: durationMs })
        let hasWaitEnded = false
        const controller = new AbortController()
        const wait = client().acquire('k', { waitMs: durationMs, signal: controller.signal })
        wait
          .catch(() => {})
          .finally(() => {
            hasWaitEnded = true
          })

        await advance(3_000)
        const renewals = net.callsOf('renew').length
        check(renewals === 0, `${renewals} renewals within 3 s`)
        check(!hasWaitEnded, 'the wait timed out immediately')
        check(lease.held, 'the lease was lost within 3 s')

        controller.abort()
        await advance(1_000)
        check(hasWaitEnded, 'the wait ignored its abort signal')

        await lease.release()
        await advance(1_000)
        check((await net.inspect('k'))?.state === 'free', 'a lease was left behind')
        check(countPendingTimers() === 0, `${countPendingTimers()} timers left behind, such as the timeout of the wait`)
      },
    }),
  ),
  {
    title: 'waitMs 0 makes exactly one attempt, which acquires a free key and fails immediately on a held one',
    naiveFailure: /a free key was not acquired/,
    async run({ client, net, settleWithin }) {
      const { error } = await settleWithin(client().acquire('free', { waitMs: 0 }), 1_000)
      check(error === undefined, `a free key was not acquired: ${error}`)
      check(net.callsOf('acquire').length === 1, 'the free key did not take exactly one request')

      const refused = await settleWithin(client().acquire('free', { waitMs: 0 }), 10)
      check(refused.error?.message.includes('held by'), `a held key was not refused immediately: ${refused.error}`)
      check(net.callsOf('acquire').length === 2, 'the held key did not take exactly one request')
    },
  },
  {
    title: 'an invalid waitMs is rejected with an error that names it',
    naiveFailure: /waitMs -1 was not rejected by name/,
    async run({ client, settleWithin }) {
      for (const waitMs of [-1, Number.NaN, null, '500'] as number[]) {
        const { error } = await settleWithin(client().acquire('k', { waitMs }), 2_000)
        check(isInvalidOptionError(error, 'waitMs'), `waitMs ${waitMs} was not rejected by name: ${error}`)
      }
    },
  },
  {
    title: 'an endless, 40-day or default wait gets the key after its release, and a signal ends an endless wait',
    naiveFailure: /gave up/,
    async run({ client, advance, settleWithin }) {
      for (const waitMs of [Number.POSITIVE_INFINITY, 40 * DAY_MS, undefined]) {
        const lease = await client().acquire('k')
        const waiter = client().acquire('k', waitMs === undefined ? {} : { waitMs })
        waiter.catch(() => {})
        await advance(300)

        await lease.release()
        const { error, ...outcome } = await settleWithin(waiter, 2_000)
        check(error === undefined, `a wait of ${waitMs} gave up: ${error}`)
        if ('value' in outcome) await outcome.value.release()
      }

      await client().acquire('k')
      const controller = new AbortController()
      const endlessWait = client().acquire('k', { waitMs: Number.POSITIVE_INFINITY, signal: controller.signal })
      endlessWait.catch(() => {})
      await advance(60_000)

      const abortReason = new Error('enough')
      controller.abort(abortReason)
      const { error } = await settleWithin(endlessWait, 100)
      check(error === abortReason, `an endless wait did not end with the reason of its signal: ${error}`)
    },
  },
  {
    title: 'an invalid key is rejected before anything is sent, and an unusual but valid key works unchanged',
    naiveFailure: /"" was not rejected/,
    async run({ client, net, memory, settleWithin }) {
      const leases = client()

      // A key has at most 512 bytes of UTF-8, in which 'é' takes two. An unpaired surrogate cannot be encoded.
      for (const key of ['', 'a\0b', '\ud83d', 'x'.repeat(513), 'é'.repeat(257), 'x'.repeat(5_000), undefined, null]) {
        const { error } = await settleWithin(leases.acquire(key as string, { waitMs: 100 }), 1_000)
        check(isInvalidOptionError(error, 'key'), `${JSON.stringify(key)} was not rejected: ${error}`)
      }
      check(net.calls.length === 0, 'a request was sent with an invalid key')

      const unusualKeys = [' ', 'a b', 'user:42', 'a.b.*.>', '{', '}{a', '{}a', '{a}b{c}', 'é'.repeat(33), '😀', 'a\nb']
      const validKeys = [...unusualKeys, 'x'.repeat(64), 'x'.repeat(65), 'x'.repeat(256), 'x'.repeat(512)]
      const heldLeases = await Promise.all(validKeys.map((key) => leases.acquire(key)))
      for (const [i, lease] of heldLeases.entries()) {
        check(lease.key === validKeys[i], `the key ${validKeys[i]} came back as ${lease.key}`)
        check((await memory.inspect(lease.key))?.state === 'held', `${lease.key} is not held`)
        await lease.renew()
        await lease.release()
      }
    },
  },
]
