// `kubernetes:`: leases as Lease objects. A pod uses its service account, other machines use a kubeconfig.
import { systemClock } from '../../../core/clock.js'
import { withTimeLimit } from '../../../core/time-limit.js'
import { kubernetesStore } from '../../../stores/kubernetes/index.js'
import { usageError } from '../../exit.js'
import { type Open, owning } from '../scheme.js'
import { CONNECT_MS, unreachable } from '../unreachable.js'
import { decoded, defined, readQuery } from '../url.js'
import { type Cluster, clusterByKubeconfig, clusterOfPod, isInPod } from './client.js'
import { doctorOfKubernetes } from './doctor.js'

const LABEL = /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/

export const open: Open = async (url) => {
  const { namespace: named, kubeconfig, context } = readKubernetesUrl(url)
  const cluster: Cluster =
    isInPod() && kubeconfig === undefined && context === undefined
      ? clusterOfPod()
      : await clusterByKubeconfig(kubeconfig, context)
  const namespace = named ?? cluster.namespace
  const { api, watch, server } = cluster
  const store = owning(kubernetesStore(api, { namespace, ...defined({ watch }) }), cluster.close)
  const shown = `kubernetes:${namespace} (${server})`
  return {
    store,
    shown,
    ready: () => checkReachable(cluster, shown),
    doctor: () => doctorOfKubernetes(cluster, namespace),
  }
}

/**
 * Throws if the server is unreachable. An HTTP error status is ignored, because the store reports missing permissions
 * itself. The time limit includes a credential plugin. If that is too slow, logging in with kubectl first makes the
 * plugin cache its token.
 */
async function checkReachable(cluster: Cluster, shown: string): Promise<void> {
  const timedOut = (): Error =>
    new Error(`no response within ${CONNECT_MS} ms: check the address of the API server and the firewall`)
  try {
    await withTimeLimit(systemClock, { ms: CONNECT_MS, timedOut }, () => cluster.version())
  } catch (cause) {
    if (typeof (cause as { code?: unknown }).code === 'number') return
    throw unreachable(shown, cause)
  }
}

/** Throws `CliError` 64 for an invalid URL. */
export function readKubernetesUrl(url: string): {
  namespace: string | undefined
  kubeconfig: string | undefined
  context: string | undefined
} {
  const [, text = '', search] = /^[^:]*:([^?]*)(?:\?(.*))?$/su.exec(url) ?? []
  const namespace = decoded(text, 'the namespace in the kubernetes: URL')
  if (namespace !== '' && !LABEL.test(namespace))
    throw usageError(
      'the namespace in a kubernetes: URL must be at most 63 lower-case letters, digits and hyphens, as in kubernetes:jobs or kubernetes:jobs?context=NAME',
    )
  const { kubeconfig, context } = readQuery(search, 'kubernetes', ['kubeconfig', 'context'])
  return { namespace: namespace === '' ? undefined : namespace, kubeconfig, context }
}
