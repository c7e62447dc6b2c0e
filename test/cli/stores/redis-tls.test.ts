// The CLI on Redis with TLS: with Sentinel, in a Cluster, and behind a proxy that selects its certificate by SNI. The
// certificates come from a test CA.
import { once } from 'node:events'
import { mkdirSync, readFileSync, symlinkSync } from 'node:fs'
import { type AddressInfo, connect } from 'node:net'
import { join } from 'node:path'
import { pipeline } from 'node:stream'
import { createSecureContext, createServer, type Server } from 'node:tls'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { ROOT } from '../../runner/projects.js'
import { RedisServer } from '../../servers/redis.js'
import {
  RedisCertificateAuthority,
  startTlsCluster,
  startTlsSentinels,
  type TlsServers,
} from '../../servers/redis-tls.js'
import { CLI_PATH, createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

let authority: RedisCertificateAuthority
beforeAll(async () => {
  authority = await RedisCertificateAuthority.create()
})
afterAll(() => authority?.remove())

describe.each([
  ['rediss+sentinel', '/holdfast', () => startTlsSentinels(authority)],
  ['rediss+cluster', '', () => startTlsCluster(authority)],
] as const)('a %s: URL', (scheme, path, startServers) => {
  let servers: TlsServers
  beforeAll(async () => {
    servers = await startServers()
  })
  afterAll(() => servers?.stop())

  const buildUrl = (query: string) =>
    `${scheme}://${servers.ports.map((port) => `127.0.0.1:${port}`).join(',')}${path}${query}`

  it('with ?ca=, run holds the key against a second run, and ls and doctor work', async () => {
    const workspace = createWorkspace()
    workspace.env.HOLDFAST_STORE = buildUrl(`?ca=${encodeURIComponent(authority.caFile)}`)

    const nestedRun = [process.execPath, CLI_PATH, 'run', 'k', '--wait', '0s', '--', 'true']
    expect(await workspace.holdfast('run', 'k', '--', ...nestedRun)).toMatchObject({
      code: 75,
      stderr: expect.stringContaining('is held by'),
    })

    expect(await workspace.holdfast('run', 'k', '--', process.execPath, CLI_PATH, 'ls')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/\nk /),
      stderr: '',
    })

    const { code, stdout } = await runCliInProcess(workspace, 'doctor')
    expect(code).toBe(0)
    expect(stdout).toMatch(/ok +(-|127\S+) +rights /)
  })

  it('without ?ca=, the certificate is rejected, and the error suggests that parameter', async () => {
    const { code, stderr } = await runCliInProcess(createWorkspace(), 'ls', '--store', buildUrl(''))

    expect(code).toBe(69)
    expect(stderr).toMatch(/^holdfast: cannot reach [^\n]*certificates are trusted \(\?ca=FILE\)\n$/)
  })
})

describe('a rediss: proxy that presents its default certificate unless the client sends SNI', () => {
  let defaultAuthority: RedisCertificateAuthority
  let server: RedisServer
  let proxy: Server

  const readCertAndKey = ({ caFile }: RedisCertificateAuthority) => ({
    cert: readFileSync(join(caFile, '../cert.pem')),
    key: readFileSync(join(caFile, '../key.pem')),
  })

  beforeAll(async () => {
    defaultAuthority = await RedisCertificateAuthority.create()
    server = await RedisServer.start()

    const sniContext = createSecureContext(readCertAndKey(authority))
    proxy = createServer({
      ...readCertAndKey(defaultAuthority),
      SNICallback: (_, callback) => callback(null, sniContext),
    })
    proxy.on('secureConnection', (socket) => pipeline(socket, connect(server.port, '127.0.0.1'), socket, () => {}))
    await once(proxy.listen(0, '127.0.0.1'), 'listening')
  })
  afterAll(() => {
    proxy?.close()
    defaultAuthority?.remove()
    return server?.stop()
  })

  describe.each(['ioredis', 'redis'])('with %s', (client) => {
    it.each([
      ['a host name gets the certificate for that name', 'localhost', '', () => authority],
      ['an IP address gets the default certificate', '127.0.0.1', '', () => defaultAuthority],
      [
        'ssl_check_hostname=false gets the default certificate',
        'localhost',
        '&ssl_check_hostname=false',
        () => defaultAuthority,
      ],
    ])('a URL with %s', async (_, host, extraParameters, getAuthority) => {
      const workspace = createWorkspace()
      mkdirSync(workspace.file('node_modules'))
      symlinkSync(join(ROOT, 'node_modules', client), workspace.file(`node_modules/${client}`))
      const { port } = proxy.address() as AddressInfo
      // The URL trusts only the CA of the expected certificate, so any other certificate fails the handshake.
      const url = `rediss://${host}:${port}?family=4&ca=${encodeURIComponent(getAuthority().caFile)}${extraParameters}`

      const result = await runCliInProcess(workspace, 'ls', '--store', url)

      expect(result).toMatchObject({ code: 0, stderr: 'holdfast: no leases are held\n' })
    })
  })
})
