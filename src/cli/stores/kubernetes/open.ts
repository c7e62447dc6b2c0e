// `kubernetes:`: leases as Lease objects. A pod uses its service account, other machines use a kubeconfig.
import { systemClock } from '../../../core/clock.js'
import { withTimeLimit } from '../../../core/time-limit.js'
import { kubernetesStore } from '../../../stores/kubernetes/index.js'
import { usageError } from '../../exit.js'
import { type StoreOpener, withCleanupOnClose } from '../scheme.js'
import { CONNECT_TIMEOUT_MS, unreachableError } from '../unreachable.js'
import { omitUndefined, parseQuery, percentDecode } from '../url.js'
import { type ClusterClient, createInClusterClient, createKubeconfigClient, isInPod } from './client.js'
import { diagnoseKubernetes } from './doctor.js'

const LABEL = /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/

export const open: StoreOpener = async (url) => {
  const { namespace: named, kubeconfig, context } = parseKubernetesUrl(url)
  const cluster: ClusterClient =
    isInPod() && kubeconfig === undefined && context === undefined
      ? createInClusterClient()
      : await createKubeconfigClient(kubeconfig, context)
  const namespace = named ?? cluster.namespace
  const { api, watch, server } = cluster
  const store = withCleanupOnClose(kubernetesStore(api, { namespace, ...omitUndefined({ watch }) }), cluster.close)
  const shown = `kubernetes:${namespace} (${server})`
  return {
    store,
    shown,
    ready: () => checkReachable(cluster, shown),
    doctor: () => diagnoseKubernetes(cluster, namespace),
  }
}

/**
 * Throws if the server is unreachable. An HTTP error status is ignored, because the store reports missing permissions
 * itself. The time limit includes a credential plugin. If that is too slow, logging in with kubectl first makes the
 * plugin cache its token.
 */
async function checkReachable(cluster: ClusterClient, shown: string): Promise<void> {
  const timedOut = (): Error =>
    new Error(`no response within ${CONNECT_TIMEOUT_MS} ms: check the address of the API server and the firewall`)
  try {
    await withTimeLimit(systemClock, { ms: CONNECT_TIMEOUT_MS, timedOut }, () => cluster.version())
  } catch (cause) {
    if (typeof (cause as { code?: unknown }).code === 'number') return
    throw unreachableError(shown, cause)
  }
}

/** Throws `CliError` 64 for an invalid URL. */
export function parseKubernetesUrl(url: string): {
  namespace: string | undefined
  kubeconfig: string | undefined
  context: string | undefined
} {
  const [, text = '', search] = /^[^:]*:([^?]*)(?:\?(.*))?$/su.exec(url) ?? []
  const namespace = percentDecode(text, 'the namespace in the kubernetes: URL')
  if (namespace !== '' && !LABEL.test(namespace))
    throw usageError(
      'the namespace in a kubernetes: URL must be at most 63 lower-case letters, digits and hyphens, as in kubernetes:jobs or kubernetes:jobs?context=NAME',
    )
  const { kubeconfig, context } = parseQuery(search, 'kubernetes', ['kubeconfig', 'context'])
  return { namespace: namespace === '' ? undefined : namespace, kubeconfig, context }
}
