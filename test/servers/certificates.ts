// A temporary certificate authority for TLS tests, and a `fetch` that presents a client certificate.
import { execFileSync } from 'node:child_process'
import { chmodSync, chownSync, copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { Agent, request } from 'node:https'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { EtcdFetch } from '../../src/stores/etcd/index.js'
import { serverUser } from './folders.js'
import { programPath } from './programs.js'

const openssl = (...args: string[]) => execFileSync(programPath('openssl'), args, { stdio: 'ignore' })
const NEW_KEY_ARGS = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes']

export class CertificateAuthority {
  readonly #folder = mkdtempSync(join(tmpdir(), 'holdfast-tls-'))
  readonly #agents: Agent[] = []

  constructor() {
    const key = this.file('ca.key')
    const certificate = this.file('ca.pem')
    openssl('req', '-x509', ...NEW_KEY_ARGS, '-days', '2', '-subj', '/CN=ca', '-keyout', key, '-out', certificate)
  }

  /** Returns the path of a file in the authority's folder. Its own certificate is `ca.pem`. */
  file(name: string): string {
    return join(this.#folder, name)
  }

  /** Issues a certificate for 127.0.0.1, as the files `NAME.pem` and `NAME.key`. */
  issue(name: string, { subject = `/CN=${name}`, usage = 'serverAuth,clientAuth' } = {}): void {
    const key = this.file(`${name}.key`)
    const certificate = this.file(`${name}.pem`)
    const signingRequest = this.file(`${name}.csr`)
    const extensions = this.file(`${name}.ext`)

    writeFileSync(extensions, `subjectAltName=IP:127.0.0.1\nextendedKeyUsage=${usage}\n`)
    openssl('req', ...NEW_KEY_ARGS, '-subj', subject, '-keyout', key, '-out', signingRequest)

    const signerArgs = ['-CA', this.file('ca.pem'), '-CAkey', this.file('ca.key'), '-CAcreateserial']
    openssl('x509', '-req', '-in', signingRequest, ...signerArgs, '-extfile', extensions, '-out', certificate)
  }

  /** Issues a server's certificate into `folder`. Postgres requires a key that only its own user can read. */
  issueInto(folder: string): { cert: string; key: string } {
    this.issue('server')
    const copy = (name: string): string => {
      const file = join(folder, name)
      const user = serverUser()
      copyFileSync(this.file(name), file)
      chmodSync(file, 0o600)
      if (user?.uid !== undefined) chownSync(file, user.uid, 0)
      return file
    }
    return { cert: copy('server.pem'), key: copy('server.key') }
  }

  /** Returns the arguments that make etcd serve only TLS and require client certificates. */
  etcdTlsArgs(name: string): string[] {
    const serverArgs = ['--cert-file', this.file(`${name}.pem`), '--key-file', this.file(`${name}.key`)]
    return [...serverArgs, '--client-cert-auth', '--trusted-ca-file', this.file('ca.pem')]
  }

  /** Returns a `fetch` that presents the named certificate. It implements only what the etcd store uses. */
  fetchAs(name: string): EtcdFetch {
    const [ca, cert, key] = ['ca.pem', `${name}.pem`, `${name}.key`].map((file) => readFileSync(this.file(file)))
    const agent = new Agent({ keepAlive: true, ...(ca && { ca }), ...(cert && { cert }), ...(key && { key }) })
    this.#agents.push(agent)

    return (url, { method, headers, body, signal }) =>
      new Promise((resolve, reject) => {
        const outgoing = request(url, { method, headers, agent, signal }, (response) => {
          const text = async () => {
            const chunks: Buffer[] = []
            for await (const chunk of response) chunks.push(chunk)
            return Buffer.concat(chunks).toString('utf8')
          }
          resolve({ status: response.statusCode ?? 0, body: response, text })
        })
        outgoing.on('error', reject)
        outgoing.end(body)
      })
  }

  remove(): void {
    for (const agent of this.#agents) agent.destroy()
    rmSync(this.#folder, { recursive: true, force: true })
  }
}
