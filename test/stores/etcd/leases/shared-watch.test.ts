// An etcd store opens a stream for each of its first 16 waiters. This file covers the stream that all others share.
import { expect, it, onTestFinished } from 'vitest'
import { type Clock, systemClock } from '../../../../src/core/clock.js'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'
import { HOUR_MS, makeAcquireRequest, makeGrant } from '../../shared/requests.js'

const DEDICATED_STREAMS = 16
const LONG_TIMEOUT = { timeoutMs: HOUR_MS }

/**
 * A store reopens each stream after 30 s and reads the key again, which would wake a waiter even without an event from
 * etcd. This clock postpones such long timers by an hour.
 */
const clockWithoutLongTimers: Clock = {
  ...systemClock,
  setTimer: (delayMs, callback) => systemClock.setTimer(delayMs < 30_000 ? delayMs : delayMs + HOUR_MS, callback),
}

it('an event on the shared stream wakes a waiter when its key is released', async () => {
  const server = await EtcdServer.start()
  let isSharedStreamRequested = false
  const holderStore = etcdStore({ endpoints: [server.url] })
  const waiterStore = etcdStore({
    endpoints: [server.url],
    clock: clockWithoutLongTimers,
    fetch(url, init) {
      // Only the shared stream watches a range of keys.
      if (url.endsWith('/watch') && init.body.includes('range_end')) isSharedStreamRequested = true
      return fetch(url, init)
    },
  })
  onTestFinished(async () => {
    await Promise.all([holderStore.close(), waiterStore.close()])
    await server.stop()
  })
  const wokenKeys: string[] = []
  async function recordWakeUps(key: string): Promise<void> {
    for await (const _ of waiterStore.watch(key, { claim: 'waiter', signal: new AbortController().signal }))
      wokenKeys.push(key)
  }

  const grant = await holderStore.acquire(makeAcquireRequest('k', 'holder'), LONG_TIMEOUT)
  // Watches of free keys use up the dedicated streams. Each gets a wake-up as soon as it has read its key.
  for (let i = 0; i < DEDICATED_STREAMS; i++) void recordWakeUps(`free ${i}`)
  await waitUntil('the dedicated watches', () => new Set(wokenKeys).size === DEDICATED_STREAMS)
  // The store requests the stream after it has read the key, so that read cannot see the release.
  void recordWakeUps('k')
  await waitUntil('the shared stream to be requested', () => isSharedStreamRequested)
  expect(wokenKeys).not.toContain('k')

  await holderStore.release(makeGrant('k', 'holder', grant.token), LONG_TIMEOUT)

  await waitUntil('the wake-up', () => wokenKeys.includes('k'))
})
