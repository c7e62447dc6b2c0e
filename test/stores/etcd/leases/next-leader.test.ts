// On etcd, a release reaches the first waiter without further reads, which would delay the next leader.
import { expect, it, onTestFinished } from 'vitest'
import { etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer } from '../../../servers/etcd.js'
import { waitUntil } from '../../../servers/waiting.js'

it('the first waiter is woken by the release alone, even if its reads fail', async () => {
  const server = await EtcdServer.start()
  let isWatching = false
  const holder = etcdStore({ endpoints: [server.url] })
  const waiter = etcdStore({
    endpoints: [server.url],
    fetch(url, init) {
      if (isWatching) return Promise.reject(new Error('no further requests'))
      isWatching = url.endsWith('/watch')
      return fetch(url, init)
    },
  })
  onTestFinished(async () => {
    await Promise.all([holder.close(), waiter.close()])
    await server.stop()
  })
  const request = { key: 'mailer', claim: 'a', holder: 'a', ttlMs: 600_000 }
  const { token } = await holder.acquire(request)
  await waiter.acquire({ ...request, claim: 'b', queue: { pollMs: 600_000 } })
  const wakeUps = waiter.watch?.('mailer', { claim: 'b', signal: AbortSignal.timeout(20_000) })
  const woken = wakeUps?.[Symbol.asyncIterator]().next()
  await waitUntil('the watch', () => isWatching)
  await holder.release({ ...request, token })
  expect((await woken)?.done).toBe(false)
})
