// Every answer of the store's server is 2.3 seconds late.
import { pass } from '../servers/waiting.js'
import { everyday, TTL_MS } from './stage.js'

everyday(
  'slow-server',
  'work is safe on a slow server, and resumes',
  ['postgres', 'redis', 'mysql', 'etcd', 'nats', 'kubernetes'],
  async (stage) => {
    const proxies = (await stage.startTwo()).map((process) => process.proxyTo(stage.server))
    for (const proxy of proxies) proxy.slow(2_300, 'toClient')
    await pass(2 * TTL_MS)
    for (const proxy of proxies) proxy.heal()
  },
)
