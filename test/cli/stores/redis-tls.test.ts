// `rediss:` behind a proxy, `rediss+sentinel:` and `rediss+cluster:`, with certificates from a test authority.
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
] as const)('%s:', (scheme, path, start) => {
  let servers: TlsServers
  beforeAll(async () => {
    servers = await start()
  })
  afterAll(() => servers?.stop())
  const url = (query: string) =>
    `${scheme}://${servers.ports.map((port) => `127.0.0.1:${port}`).join(',')}${path}${query}`

  it('run holds, a second one is refused, ls and doctor look, with ?ca=', async () => {
    const at = createWorkspace()
    at.env.HOLDFAST_STORE = url(`?ca=${encodeURIComponent(authority.caFile)}`)
    const again = [process.execPath, CLI_PATH, 'run', 'k', '--wait', '0s', '--', 'true']
    expect(await at.holdfast('run', 'k', '--', ...again)).toMatchObject({
      code: 75,
      stderr: expect.stringContaining('is held by'),
    })
    expect(await at.holdfast('run', 'k', '--', process.execPath, CLI_PATH, 'ls')).toMatchObject({
      code: 0,
      stdout: expect.stringMatching(/\nk /),
      stderr: '',
    })
    const { code, stdout } = await runCliInProcess(at, 'doctor')
    expect({ code, stdout }).toMatchObject({ code: 0, stdout: expect.stringMatching(/ok +(-|127\S+) +rights /) })
  })

  it('without ?ca= the certificate is not trusted, and the line says what to do', async () => {
    const { code, stderr } = await runCliInProcess(createWorkspace(), 'ls', '--store', url(''))
    expect(code).toBe(69)
    expect(stderr).toMatch(/^holdfast: cannot reach [^\n]*certificates are trusted \(\?ca=FILE\)\n$/)
  })
})

describe('rediss: behind a proxy that has another certificate for handshakes without a name', () => {
  let fallback: RedisCertificateAuthority
  let server: RedisServer
  let proxy: Server
  const identityOf = ({ caFile: file }: RedisCertificateAuthority) => ({
    cert: readFileSync(join(file, '../cert.pem')),
    key: readFileSync(join(file, '../key.pem')),
  })
  beforeAll(async () => {
    fallback = await RedisCertificateAuthority.create()
    server = await RedisServer.start()
    const named = createSecureContext(identityOf(authority))
    proxy = createServer({ ...identityOf(fallback), SNICallback: (_, use) => use(null, named) })
    proxy.on('secureConnection', (socket) => pipeline(socket, connect(server.port, '127.0.0.1'), socket, () => {}))
    await once(proxy.listen(0, '127.0.0.1'), 'listening')
  })
  afterAll(() => {
    proxy?.close()
    fallback?.remove()
    return server?.stop()
  })

  describe.each(['ioredis', 'redis'])('with %s', (client) => {
    it.each([
      ['a host name gets the certificate for that name', 'localhost', '', () => authority],
      ['an IP address gets the default certificate', '127.0.0.1', '', () => fallback],
      ['an unchecked name gets the default certificate', 'localhost', '&ssl_check_hostname=false', () => fallback],
    ])('a URL with %s', async (_, host, more, trusted) => {
      const at = createWorkspace()
      mkdirSync(at.file('node_modules'))
      symlinkSync(join(ROOT, 'node_modules', client), at.file(`node_modules/${client}`))
      const { port } = proxy.address() as AddressInfo
      const url = `rediss://${host}:${port}?family=4&ca=${encodeURIComponent(trusted().caFile)}${more}`
      const listed = { code: 0, stderr: 'holdfast: no leases are held\n' }
      expect(await runCliInProcess(at, 'ls', '--store', url)).toMatchObject(listed)
    })
  })
})
