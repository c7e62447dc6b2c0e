// Connects to an API server or its proxy as a pod does. A temporary folder plays the mounted service account.
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import {
  type InClusterLeases,
  type InClusterOptions,
  inClusterLeases,
} from '../../../src/stores/kubernetes/in-cluster.js'
import type { KubernetesAddress } from '../../servers/kubernetes.js'

/** A service account as it is mounted into a pod, and the client that uses it. */
export interface MountedServiceAccount {
  readonly api: InClusterLeases
  readonly folder: string
  /** Writes a file of the mount, as the kubelet does when it rotates a token. */
  write(file: 'token' | 'ca.crt' | 'namespace', text: string): void
  /** Closes the client, and deletes the folder. */
  remove(): void
}

/** The name of a pod's namespace, and its token. */
interface PodAccount {
  readonly name: string
  readonly token: string
}

export function mountServiceAccount(
  server: KubernetesAddress,
  { name, token }: PodAccount,
  options: InClusterOptions = {},
): MountedServiceAccount {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-mount-'))
  const write: MountedServiceAccount['write'] = (file, text) => writeFileSync(join(folder, file), text)
  write('token', `${token}\n`)
  write('ca.crt', server.ca)
  write('namespace', name)

  const api = inClusterLeases({ folder, host: '127.0.0.1', port: server.port, ...options })
  return {
    api,
    folder,
    write,
    remove() {
      api.close()
      rmSync(folder, { recursive: true, force: true })
    },
  }
}
