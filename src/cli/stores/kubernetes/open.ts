// Opens the store for a `kubernetes:NAMESPACE` URL, which keeps leases as Lease objects. A pod logs in with its service
// account, and other machines with a kubeconfig.
import { systemClock } from '../../../core/clock.js'
import { withTimeLimit } from '../../../core/time-limit.js'
import { kubernetesStore } from '../../../stores/kubernetes/index.js'
import { usageError } from '../../exit.js'
import { type StoreOpener, withCleanupOnClose } from '../scheme.js'
import { CONNECT_TIMEOUT_MS, unreachableError } from '../unreachable.js'
import { omitUndefined, parseQuery, percentDecode } from '../url.js'
import { type ClusterClient, createInClusterClient, createKubeconfigClient, isInPod } from './client.js'
import { diagnoseKubernetes } from './doctor.js'

const VALID_NAMESPACE = /^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$/

export const open: StoreOpener = async (url) => {
  const { namespace: urlNamespace, kubeconfig, context } = parseKubernetesUrl(url)
  const cluster: ClusterClient =
    isInPod() && kubeconfig === undefined && context === undefined
      ? createInClusterClient()
      : await createKubeconfigClient(kubeconfig, context)

  const namespace = urlNamespace ?? cluster.namespace
  const { api, watch, server } = cluster
  const store = withCleanupOnClose(kubernetesStore(api, { namespace, ...omitUndefined({ watch }) }), cluster.close)
  const displayUrl = `kubernetes:${namespace} (${server})`
  return {
    store,
    shown: displayUrl,
    ready: () => checkReachable(cluster, displayUrl),
    doctor: () => diagnoseKubernetes(cluster, namespace),
  }
}

/**
 * An HTTP error status is ignored, because the store reports missing permissions itself. The time limit includes a
 * credential plugin. If that is too slow, logging in with kubectl first makes the plugin cache its token.
 */
async function checkReachable(cluster: ClusterClient, displayUrl: string): Promise<void> {
  const timedOut = (): Error =>
    new Error(`no response within ${CONNECT_TIMEOUT_MS} ms: check the address of the API server and the firewall`)
  try {
    await withTimeLimit(systemClock, { ms: CONNECT_TIMEOUT_MS, timedOut }, () => cluster.version())
  } catch (cause) {
    const hasHttpStatus = typeof (cause as { code?: unknown }).code === 'number'
    if (hasHttpStatus) return
    throw unreachableError(displayUrl, cause)
  }
}

export function parseKubernetesUrl(url: string): {
  namespace: string | undefined
  kubeconfig: string | undefined
  context: string | undefined
} {
  const [, text = '', search] = /^[^:]*:([^?]*)(?:\?(.*))?$/su.exec(url) ?? []
  const namespace = percentDecode(text, 'the namespace in the kubernetes: URL')
  if (namespace !== '' && !VALID_NAMESPACE.test(namespace))
    throw usageError(
      'the namespace in a kubernetes: URL must be at most 63 lower-case letters, digits and hyphens, as in kubernetes:jobs or kubernetes:jobs?context=NAME',
    )
  const { kubeconfig, context } = parseQuery(search, 'kubernetes', ['kubeconfig', 'context'])
  return { namespace: namespace === '' ? undefined : namespace, kubeconfig, context }
}
