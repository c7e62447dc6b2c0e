// On etcd, a release reaches the first waiter without further reads, which would delay the next leader.
import { expect, it, onTestFinished } from 'vitest'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'

it('a release wakes the first waiter, even if all its requests after the watch fail', async () => {
  const server = await EtcdServer.start()
  let isWatching = false
  const holderStore = etcdStore({ endpoints: [server.url] })
  const waiterStore = etcdStore({
    endpoints: [server.url],
    fetch(url, init) {
      if (isWatching) return Promise.reject(new Error('no further requests'))
      isWatching = url.endsWith('/watch')
      return fetch(url, init)
    },
  })
  onTestFinished(async () => {
    await Promise.all([holderStore.close(), waiterStore.close()])
    await server.stop()
  })

  const request = { key: 'mailer', claim: 'a', holder: 'a', ttlMs: 600_000 }
  const { token } = await holderStore.acquire(request)
  await waiterStore.acquire({ ...request, claim: 'b', queue: { pollMs: 600_000 } })
  const wakeUps = waiterStore.watch?.('mailer', { claim: 'b', signal: AbortSignal.timeout(20_000) })
  const firstWakeUp = wakeUps?.[Symbol.asyncIterator]().next()
  await waitUntil('the watch to be requested', () => isWatching)

  await holderStore.release({ ...request, token })

  expect((await firstWakeUp)?.done).toBe(false)
})
