// etcd's auth tokens can expire or become invalid while clients hold or wait for leases. The store must then
// authenticate again without losing a lease. etcd has two kinds of auth tokens: simple ones and JWTs.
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

/** The TTL of a simple token counts from its last use, and that of a JWT from a whole second. */
const AUTH_TOKEN_TTL_S = 3

/** Imitates the builds of etcd whose gateway closes the connection instead of returning an error. */
const fetchClosingOnError: EtcdFetch = async (url, init) => {
  const response = await fetch(url, init)
  if (response.status === 200) return response
  const cause = Object.assign(new Error('other side closed'), { code: 'UND_ERR_SOCKET' })
  throw new TypeError('fetch failed', { cause })
}

describe.concurrent('etcd auth tokens', () => {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-jwt-'))
  const serversByTokenKind: Record<string, EtcdServer> = {}

  beforeAll(async () => {
    const keyFile = join(folder, 'jwt.key')
    const certificateFile = join(folder, 'jwt.pem')
    const outputArgs = ['-keyout', keyFile, '-out', certificateFile]
    execFileSync(
      programPath('openssl'),
      ['req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-subj', '/CN=jwt', ...outputArgs],
      { stdio: 'ignore' },
    )

    const jwtSettings = (ttlS: number) =>
      `jwt,pub-key=${certificateFile},priv-key=${keyFile},sign-method=RS256,ttl=${ttlS}s`
    const flagsByTokenKind = {
      simple: ['--auth-token-ttl', String(AUTH_TOKEN_TTL_S)],
      jwt: ['--auth-token', jwtSettings(AUTH_TOKEN_TTL_S)],
      // For the test that counts authentications, where an expiry would add one.
      longLivedJwt: ['--auth-token', jwtSettings(600)],
    }
    for (const [tokenKind, flags] of Object.entries(flagsByTokenKind)) {
      const server = await EtcdServer.start(['--unsafe-no-fsync', ...flags])
      serversByTokenKind[tokenKind] = server
      await enableAuth(server.url)
    }
  })
  afterAll(async () => {
    for (const server of Object.values(serversByTokenKind)) await server.stop()
    rmSync(folder, { recursive: true, force: true })
  })

  /** Creates a client, and records its authentications and lost leases in `observed`. */
  function setUpClient(tokenKind: string, fetch: EtcdFetch) {
    const observed = { authentications: 0, lostEvents: [] as LeaseEvent[] }
    const store = etcdStore({
      endpoints: [serversByTokenKind[tokenKind]?.url ?? ''],
      user: 'app',
      password: 'p',
      fetch(url, init) {
        if (url.endsWith('/authenticate')) observed.authentications++
        return fetch(url, init)
      },
    })
    const onEvent = (event: LeaseEvent) => {
      if (event.type === 'lost') observed.lostEvents.push(event)
    }
    // etcd deletes expired tokens once a second, so with this interval each renewal finds its token gone.
    const renewEveryMs = 1_000 * AUTH_TOKEN_TTL_S + 1_500
    return {
      store,
      observed,
      client: createLeases({ store, ttlMs: 600_000, callTimeoutMs: 30_000, renewEveryMs, onEvent }),
    }
  }

  it.each([
    ['simple', 'returns an error', fetch as EtcdFetch],
    ['simple', 'closes the connection', fetchClosingOnError],
    ['jwt', 'returns an error', fetch as EtcdFetch],
    ['jwt', 'closes the connection', fetchClosingOnError],
  ])('an expired %s token is replaced without losing a lease if the gateway %s', async (tokenKind, reaction, fetch) => {
    const key = `${tokenKind} ${reaction}`
    const holder = setUpClient(tokenKind, fetch)
    const waiter = setUpClient(tokenKind, fetch)
    const lease = await holder.client.acquire(key)
    const waiting = waiter.client.acquire(key, { waitMs: 60_000 })

    await waitUntil('two auth tokens to expire', () => holder.observed.authentications > 2)
    expect(lease.held).toBe(true)

    // Each sleep outlasts a token's TTL, so that other operations than renewals can meet an expired token too.
    await realSleep(1_200 * AUTH_TOKEN_TTL_S)
    expect(await holder.store.inspect(key)).toMatchObject({ state: 'held', token: lease.token })
    await lease.release()
    const nextLease = await waiting
    expect(nextLease.token).toBeGreaterThan(lease.token)

    await realSleep(1_200 * AUTH_TOKEN_TTL_S)
    await nextLease.release()
    await (await holder.client.acquire(key)).release()

    expect([...holder.observed.lostEvents, ...waiter.observed.lostEvents]).toEqual([])
    await holder.client.close()
    await waiter.client.close()
  })

  it('a JWT that becomes invalid when a user is added is replaced with a single authentication', async () => {
    const { client, observed } = setUpClient('longLivedJwt', fetch)
    const url = serversByTokenKind.longLivedJwt?.url ?? ''

    for (const name of ['one', 'two']) {
      const lease = await client.acquire(name)
      const authenticationsBefore = observed.authentications

      await etcdctl(url, '--user', 'root:r', 'user', 'add', `${name}:p`)
      await lease.renew()

      expect(await lease.release()).toEqual({ is: 'released' })
      expect(observed.authentications).toBe(authenticationsBefore + 1)
    }
    await client.close()
  })
})
