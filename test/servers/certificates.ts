// Certificates for the tests of TLS: an authority of their own, and a `fetch` that brings a client's certificate.
import { execFileSync } from 'node:child_process'
import { chmodSync, chownSync, copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { Agent, request } from 'node:https'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { EtcdFetch } from '../../src/stores/etcd/index.js'
import { serverUser } from './folders.js'
import { programPath } from './programs.js'

const openssl = (...args: string[]) => execFileSync(programPath('openssl'), args, { stdio: 'ignore' })
const KEY = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:prime256v1', '-nodes']

export class CertificateAuthority {
  readonly #folder = mkdtempSync(join(tmpdir(), 'holdfast-tls-'))
  readonly #agents: Agent[] = []

  constructor() {
    const [key, certificate] = [this.file('ca.key'), this.file('ca.pem')]
    openssl('req', '-x509', ...KEY, '-days', '2', '-subj', '/CN=ca', '-keyout', key, '-out', certificate)
  }

  /** `NAME.pem` and `NAME.key` are a certificate for 127.0.0.1, `ca.pem` is that of the authority. */
  file(name: string): string {
    return join(this.#folder, name)
  }

  issue(name: string, { subject = `/CN=${name}`, usage = 'serverAuth,clientAuth' } = {}): void {
    const [key, certificate, asked, extensions] = ['key', 'pem', 'csr', 'ext'].map((end) => this.file(`${name}.${end}`))
    writeFileSync(extensions as string, `subjectAltName=IP:127.0.0.1\nextendedKeyUsage=${usage}\n`)
    openssl('req', ...KEY, '-subj', subject, '-keyout', key as string, '-out', asked as string)
    const by = ['-CA', this.file('ca.pem'), '-CAkey', this.file('ca.key'), '-CAcreateserial']
    openssl(
      'x509',
      '-req',
      '-in',
      asked as string,
      ...by,
      '-extfile',
      extensions as string,
      '-out',
      certificate as string,
    )
  }

  /** Issues a server's certificate into `folder`. Postgres requires a key that only its own user can read. */
  issueInto(folder: string): { cert: string; key: string } {
    this.issue('server')
    const copy = (name: string): string => {
      const [file, user] = [join(folder, name), serverUser()]
      copyFileSync(this.file(name), file)
      chmodSync(file, 0o600)
      if (user?.uid !== undefined) chownSync(file, user.uid, 0)
      return file
    }
    return { cert: copy('server.pem'), key: copy('server.key') }
  }

  /** What etcd is started with, so that it serves TLS alone and demands certificates of its clients. */
  etcdTlsArgs(server: string): string[] {
    const own = ['--cert-file', this.file(`${server}.pem`), '--key-file', this.file(`${server}.key`)]
    return [...own, '--client-cert-auth', '--trusted-ca-file', this.file('ca.pem')]
  }

  /** A `fetch` over node:https, as far as the store calls it, with the certificate of this name. */
  fetchAs(name: string): EtcdFetch {
    const [ca, cert, key] = ['ca.pem', `${name}.pem`, `${name}.key`].map((file) => readFileSync(this.file(file)))
    const agent = new Agent({ keepAlive: true, ...(ca && { ca }), ...(cert && { cert }), ...(key && { key }) })
    this.#agents.push(agent)
    return (url, { method, headers, body, signal }) =>
      new Promise((resolve, reject) => {
        const sent = request(url, { method, headers, agent, signal }, (answer) => {
          const text = async () => {
            const chunks: Buffer[] = []
            for await (const chunk of answer) chunks.push(chunk)
            return Buffer.concat(chunks).toString('utf8')
          }
          resolve({ status: answer.statusCode ?? 0, body: answer, text })
        })
        sent.on('error', reject)
        sent.end(body)
      })
  }

  remove(): void {
    for (const agent of this.#agents) agent.destroy()
    rmSync(this.#folder, { recursive: true, force: true })
  }
}
