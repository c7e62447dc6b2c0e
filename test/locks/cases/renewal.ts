// Known failures of lock libraries that concern failing renewals, a suspended host, and the end of a lease.
import { type ClientCase, check } from './case.js'

export const renewalCases: ClientCase[] = [
  {
    title: 'a lease that is released during a renewal is not reported as lost, and is not renewed again',
    naiveFailure: /a released lease was reported lost/,
    async run({ client, net, advance, settleWithin }) {
      const leases = client()
      net.always('renew', { delayBeforeMs: 200 })

      for (let round = 1; round <= 50; round++) {
        const lease = await leases.acquire('k', { ttlMs: 2_000 })
        let abortReason: unknown
        lease.signal.addEventListener('abort', () => {
          abortReason = lease.signal.reason
        })

        // Waits until the renewal is sent. It takes 200 ms to reach the store, so the release overtakes it.
        for (let i = 0; net.callsOf('renew').length < round && i < 200; i++) await advance(10)
        check(net.callsOf('renew').length === round, 'no renewal was sent')
        const { error } = await settleWithin(lease.release(), 1_000)
        check(error === undefined, `the release failed: ${error}`)

        await advance(500)
        const reason = (abortReason as { reason?: string } | undefined)?.reason
        check(abortReason === undefined || reason === 'released', `a released lease was reported lost: ${abortReason}`)
      }

      await advance(10_000)
      check(net.callsOf('renew').length === 50, 'a renewal followed the release')
    },
  },
  {
    title: 'an acquire that was aborted after the store had applied it leaves nothing held',
    naiveFailure: /the lease is orphaned/,
    async run({ client, net, memory, advance }) {
      net.next('acquire', { delayAfterMs: 300 })
      const controller = new AbortController()
      const acquiring = client().acquire('k', { ttlMs: 60_000, signal: controller.signal })
      acquiring.catch(() => {})

      await advance(100) // the store has granted the lease, but the response is still in flight
      controller.abort()
      await advance(1_000)
      check((await memory.inspect('k'))?.state === 'free', 'the lease is orphaned')

      await advance(60_000)
      check(net.callsOf('renew').length === 0, 'an abandoned lease was renewed')
    },
  },
  {
    title: 'if the request or the response of a release is lost, renewals stop and the key becomes free',
    naiveFailure: /did not settle within/,
    async run({ client, net, memory, advance, settleWithin }) {
      for (const fault of [{ dropAfter: true }, { dropBefore: true }]) {
        const lease = await client().acquire('k', { ttlMs: 4_000 })
        net.next('release', fault)
        net.next('revoke', fault) // the naive client releases with `revoke`

        const { error } = await settleWithin(lease.release(), 2_000)
        check(error === undefined, `the release failed: ${error}`)

        const renewalsBefore = net.callsOf('renew').length
        await advance(20_000)
        check(net.callsOf('renew').length === renewalsBefore, 'a renewal followed the release')
        check((await memory.inspect('k'))?.state === 'free', 'the key is still held')
      }
    },
  },
  ...[1, 2].flatMap((failureCount) =>
    (['error', 'timeout', 'lost reply'] as const).map(
      (failure): ClientCase => ({
        title: `after ${failureCount} failed renewal(s) in a row (${failure}), the lease is held and not aborted`,
        naiveFailure: failure === 'lost reply' ? /in flight forever/ : /the lease was lost in a brief failure/,
        async run({ client, net, advance }) {
          const lease = await client().acquire('k', { ttlMs: 3_000 })
          const faults = {
            error: { fail: new Error('reset') },
            timeout: { dropBefore: true },
            'lost reply': { dropAfter: true },
          }
          net.next('renew', ...Array.from({ length: failureCount }, () => faults[failure]))

          await advance(15_000)

          check(lease.held && !lease.signal.aborted, 'the lease was lost in a brief failure')
          check(
            net.callsOf('renew').filter(({ state }) => state === 'waiting').length === 0,
            'a renewal is in flight forever',
          )
          await lease.release()
        },
      }),
    ),
  ),
  {
    title: "in a long outage, a lease lasts until its deadline, and the key's next lease is renewed normally",
    naiveFailure: /lost before its deadline/,
    async run({ client, net, advance }) {
      const leases = client()
      const lease = await leases.acquire('k', { ttlMs: 3_000 })
      let aborts = 0
      lease.signal.addEventListener('abort', () => aborts++)

      net.always('renew', { fail: new Error('down') })
      await advance(2_600) // the deadline is at 2,700 ms: the TTL minus a margin of a tenth
      check(lease.held, 'the lease was lost before its deadline')

      await advance(10_000)
      check(!lease.held, 'the lease is still held after its deadline')
      check(aborts === 1, `the loss was reported ${aborts} times`)

      net.heal()
      const nextLease = await leases.acquire('k', { ttlMs: 3_000 })
      await advance(15_000)
      check(nextLease.held && nextLease.token > lease.token, 'the next lease of that key was not renewed')
      await nextLease.release()
    },
  },
  {
    title: 'a lease has at most one renewal in flight, even with a slow store and manual renewals',
    naiveFailure: /[2-9] renewals of one lease in flight/,
    async run({ client, net, advance }) {
      const lease = await client().acquire('k', { ttlMs: 3_000, renewEveryMs: 100 })
      net.always('renew', { delayAfterMs: 350 })

      for (let elapsedMs = 0; elapsedMs < 10_000; elapsedMs += 50) {
        if (elapsedMs % 1_000 === 500) lease.renew().catch(() => {})
        await advance(50)
        const inFlight = net.callsOf('renew').filter(({ state }) => state === 'waiting').length
        check(inFlight <= 1, `${inFlight} renewals of one lease in flight`)
      }
      check(lease.held, 'the lease was lost')

      net.heal()
      await advance(1_000)
      await lease.release()
    },
  },
  {
    title: 'an old renewal that fails after a newer one succeeded does not end the lease',
    naiveFailure: /an old failure ended a lease that was renewed since/,
    async run({ client, net, advance, settleWithin }) {
      const lease = await client().acquire('k', { ttlMs: 10_000, renew: false })

      // The first renewal fails at 3,000 ms, after the second has succeeded at 2,500 ms.
      net.next('renew', { delayBeforeMs: 3_000, fail: new Error('reset') })
      lease.renew().catch(() => {})
      await advance(2_500)
      await settleWithin(lease.renew(), 1_000)
      const remainingMsBefore = lease.remainingMs
      await advance(600)

      check(lease.held, 'an old failure ended a lease that was renewed since')
      check(lease.remainingMs > remainingMsBefore - 700, 'an old failure shortened the lease')
      await lease.release()
    },
  },
  {
    title: 'after its host was suspended for three TTLs, a lease is reported as lost before anything is sent',
    naiveFailure: /still held after the host was suspended/,
    async run({ client, memory, net, advance, suspendHost }) {
      const lease = await client().acquire('k', { ttlMs: 10_000 })
      let aborted = false
      lease.signal.addEventListener('abort', () => {
        aborted = true
      })
      await advance(1_000)
      const callsBefore = net.calls.length

      suspendHost(30_000)
      const nextAcquire = await memory.acquire({ key: 'k', claim: 'n', holder: 'n', ttlMs: 60_000 })

      check(nextAcquire.is === 'granted', 'the store did not grant the key to the next holder')
      check(!lease.held, 'still held after the host was suspended past the TTL')
      check(aborted && lease.signal.aborted, 'the signal was not aborted')
      check(net.calls.length === callsBefore, 'a request was sent before the lease was reported as lost')
    },
  },
  {
    title: "a holder whose lease has expired can neither release nor extend the next holder's lease",
    naiveFailure: /still held after its TTL/,
    async run({ client, memory, advance, settleWithin }) {
      const lease = await client().acquire('k', { ttlMs: 1_000, renew: false })
      await advance(1_500)
      const nextLease = await client().acquire('k', { ttlMs: 60_000, renew: false })
      const recordBefore = await memory.inspect('k')
      check(!lease.held, 'still held after its TTL')

      const { error } = await settleWithin(lease.renew(), 1_000)
      check((error as { code?: string }).code === 'LEASE_LOST', `the loss was not reported: ${error}`)
      const released = await settleWithin(lease.release(), 1_000)
      check(released.error === undefined, `the release threw: ${released.error}`)

      const recordAfter = await memory.inspect('k')
      check(
        recordAfter?.claim === nextLease.grant.claim && recordAfter.token === nextLease.token,
        "the next holder's lease was changed",
      )
      check((recordAfter?.remainingMs ?? 0) <= (recordBefore?.remainingMs ?? 0), "the next holder's lease was extended")
    },
  },
  {
    title: "a release that reaches the store after the lease has expired does not free the next holder's lease",
    naiveFailure: /next holder's lease was freed/,
    async run({ client, net, memory, advance }) {
      const lease = await client().acquire('k', { ttlMs: 1_000, renew: false })
      await advance(800)

      // The release is held back until the lease has expired and another client has acquired the key.
      net.hang('release')
      net.hang('revoke') // the naive client releases with `revoke`
      lease.release().catch(() => {})
      await advance(400)
      const nextLease = await client().acquire('k', { ttlMs: 60_000, renew: false })
      net.heal()
      await advance(1_000)

      const record = await memory.inspect('k')
      check(record?.state === 'held' && record.claim === nextLease.grant.claim, "the next holder's lease was freed")
    },
  },
  {
    title: 'if the lease expires before the work returns, the error reports the loss and carries the value',
    naiveFailure: /the error does not carry the value/,
    async run({ client, advance, settleWithin }) {
      const holding = client().hold('k', { ttlMs: 1_000, renew: false }, async () => {
        await advance(2_000)
        return 42
      })
      const { error } = await settleWithin(holding, 1_000)

      const { outcome, reason } = error as { outcome?: { value?: unknown }; reason?: string }
      check(outcome?.value === 42, `the error does not carry the value: ${error}`)
      check(reason !== undefined, 'the loss has no reason')
    },
  },
  {
    title: "if the work throws and the release fails, the caller gets the work's error",
    naiveFailure: /another error replaced the work's error/,
    async run({ client, net, settleWithin }) {
      const workError = new Error('mine')
      const holding = client().hold('k', {}, () => {
        net.always('any', { fail: new Error('down') })
        throw workError
      })
      const { error } = await settleWithin(holding, 5_000)

      check(error === workError, `another error replaced the work's error: ${error}`)
    },
  },
  {
    title: 'on a hanging store, a release returns within 3 s despite a long waitMs, and so does a second release',
    naiveFailure: /did not settle within 3000 ms/,
    async run({ client, net, settleWithin }) {
      const lease = await client().acquire('k', { waitMs: 30_000 })
      net.hang()

      const first = await settleWithin(lease.release(), 3_000)
      check(first.error === undefined, `the release threw: ${first.error}`)

      const second = await settleWithin(lease.release(), 3_000)
      check(second.error === undefined, `the second release threw: ${second.error}`)
    },
  },
]
