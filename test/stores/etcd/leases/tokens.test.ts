// Tokens of etcd's authentication that run out, or become void, while leases are held and waited for.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { LeaseEvent } from '../../../../src/index.js'
import { createLeases } from '../../../../src/index.js'
import { type EtcdFetch, etcdStore } from '../../../../src/stores/etcd/index.js'
import { EtcdServer, enableAuth, etcdctl } from '../../../servers/etcd.js'
import { programPath } from '../../../servers/programs.js'
import { realSleep, waitUntil } from '../../../servers/waiting.js'

/** For so long a token of the tests is valid; a simple one counts from its last use, a jwt from a whole second. */
const TOKEN_S = 3

/** As builds of etcd whose gateway closes the connection where others answer with an error. */
const hangsUp: EtcdFetch = async (url, init) => {
  const answer = await fetch(url, init)
  if (answer.status === 200) return answer
  const cause = Object.assign(new Error('other side closed'), { code: 'UND_ERR_SOCKET' })
  throw new TypeError('fetch failed', { cause })
}

describe.concurrent('etcd with users', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-jwt-'))
  const servers: Record<string, EtcdServer> = {}
  beforeAll(async () => {
    const [key, certificate] = [join(folder, 'jwt.key'), join(folder, 'jwt.pem')]
    const files = ['-keyout', key, '-out', certificate]
    execFileSync(
      programPath('openssl'),
      ['req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-subj', '/CN=jwt', ...files],
      {
        stdio: 'ignore',
      },
    )
    const jwt = (ttlS: number) => `jwt,pub-key=${certificate},priv-key=${key},sign-method=RS256,ttl=${ttlS}s`
    const flags = {
      simple: ['--auth-token-ttl', String(TOKEN_S)],
      jwt: ['--auth-token', jwt(TOKEN_S)],
      lasting: ['--auth-token', jwt(600)], // An expiry would add a login to those that a test counts.
    }
    for (const [kind, more] of Object.entries(flags)) {
      const server = await EtcdServer.start(['--unsafe-no-fsync', ...more])
      servers[kind] = server
      await enableAuth(server.url)
    }
  })
  afterAll(async () => {
    for (const server of Object.values(servers)) await server.stop()
    rmSync(folder, { recursive: true, force: true })
  })

  /** A client, and how often it has logged in. */
  function open(kind: string, fetch: EtcdFetch) {
    const seen = { logins: 0, lost: [] as LeaseEvent[] }
    const store = etcdStore({
      endpoints: [servers[kind]?.url ?? ''],
      user: 'app',
      password: 'p',
      fetch(url, init) {
        if (url.endsWith('/authenticate')) seen.logins++
        return fetch(url, init)
      },
    })
    const onEvent = (event: LeaseEvent) => {
      if (event.type === 'lost') seen.lost.push(event)
    }
    // etcd deletes expired tokens once a second, so each renewal finds its token gone.
    const renewEveryMs = 1_000 * TOKEN_S + 1_500
    return {
      store,
      seen,
      client: createLeases({ store, ttlMs: 600_000, callTimeoutMs: 30_000, renewEveryMs, onEvent }),
    }
  }

  it.each([
    ['simple', 'that answers with an error', fetch as EtcdFetch],
    ['simple', 'that closes the connection', hangsUp],
    ['jwt', 'that answers with an error', fetch as EtcdFetch],
    ['jwt', 'that closes the connection', hangsUp],
  ])('a %s token that has expired, at a gateway %s, is replaced, and no lease is lost', async (kind, how, fetch) => {
    const key = `${kind} ${how}`
    const [holder, waiter] = [open(kind, fetch), open(kind, fetch)]
    const lease = await holder.client.acquire(key)
    const waiting = waiter.client.acquire(key, { waitMs: 60_000 })
    await waitUntil('two tokens have expired', () => holder.seen.logins > 2)
    expect(lease.held).toBe(true)
    await realSleep(1_200 * TOKEN_S)
    expect(await holder.store.inspect(key)).toMatchObject({ state: 'held', token: lease.token })
    await lease.release()
    const next = await waiting
    expect(next.token).toBeGreaterThan(lease.token)
    await realSleep(1_200 * TOKEN_S)
    await next.release()
    await (await holder.client.acquire(key)).release()
    expect([...holder.seen.lost, ...waiter.seen.lost]).toEqual([])
    await holder.client.close()
    await waiter.client.close()
  })

  it('a jwt token that a change of users has made void is replaced at once', async () => {
    const { client, seen } = open('lasting', fetch)
    const url = servers.lasting?.url ?? ''
    for (const name of ['one', 'two']) {
      const lease = await client.acquire(name)
      const before = seen.logins
      await etcdctl(url, '--user', 'root:r', 'user', 'add', `${name}:p`)
      await lease.renew()
      expect(await lease.release()).toEqual({ is: 'released' })
      expect(seen.logins).toBe(before + 1)
    }
    await client.close()
  })
})
