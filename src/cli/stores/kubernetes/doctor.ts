// `doctor` on Kubernetes: asks the API server for its version and for the account's permissions. It writes nothing.
//
// A `finding` gets the first rating that applies. docs/guarantees.md defines ids such as G1.

import { type Finding, finding, isVersionOlder, note, problem, warning } from '../../doctor/finding.js'
import type { ClusterClient } from './client.js'

/** The RBAC verbs that the store uses, each with the consequence of lacking it. */
const VERBS = {
  get: problem('the store cannot work without it'),
  create: problem('new keys cannot be acquired'),
  update: problem('the store cannot work without it'),
  list: warning('holdfast ls fails'),
  watch: warning('waiting clients notice a release only at their next poll'),
}
const VERB_NAMES = Object.keys(VERBS) as (keyof typeof VERBS)[]

export async function diagnoseKubernetes(cluster: ClusterClient, namespace: string): Promise<Finding[]> {
  return [
    finding('way', cluster.credentials),
    await versionFinding(cluster),
    ...(await Promise.all(VERB_NAMES.map((verb) => permissionFinding(cluster, namespace, verb)))),
    await leasesFinding(cluster, namespace),
    finding('clocks', 'not compared', ['A1', 'A2']),
  ]
}

async function versionFinding(cluster: ClusterClient): Promise<Finding> {
  const version = await cluster.version().catch(() => undefined)
  if (version === undefined)
    return finding(
      'version',
      'unknown',
      [],
      note('this account is not allowed to read it: check that it is 1.14 or newer'),
    )
  const advice = 'Holdfast needs Kubernetes 1.14 or newer'
  return finding('version', `Kubernetes ${version}`, [], isVersionOlder(version, '1.14') && problem(advice))
}

async function permissionFinding(
  cluster: ClusterClient,
  namespace: string,
  verb: keyof typeof VERBS,
): Promise<Finding> {
  const name = `right to ${verb} leases`
  const { level, advice } = VERBS[verb]
  const guarantees = level === 'problem' ? [] : ['G8']

  const allowed = await isAllowed(cluster, namespace, verb).catch(() => undefined)
  if (allowed === undefined)
    return finding(name, 'unknown: this account cannot query its permissions', guarantees, note())
  if (allowed) return finding(name, 'yes', guarantees)
  const createRoleCommand = `kubectl create role holdfast -n ${namespace} --verb=${VERB_NAMES} --resource=leases.coordination.k8s.io`
  return finding(name, 'no', guarantees, {
    level,
    advice: `${advice}; bind a Role to this account. To create one, run: ${createRoleCommand}`,
  })
}

async function isAllowed(cluster: ClusterClient, namespace: string, verb: string): Promise<boolean> {
  const { status } = await cluster.review({
    apiVersion: 'authorization.k8s.io/v1',
    kind: 'SelfSubjectAccessReview',
    spec: { resourceAttributes: { verb, namespace, group: 'coordination.k8s.io', resource: 'leases' } },
  })
  return status?.allowed === true
}

/** A missing namespace gives a count of 0, because the API server reports a missing namespace only for a write. */
async function leasesFinding({ api }: ClusterClient, namespace: string): Promise<Finding> {
  try {
    const { items, metadata } = await api.listNamespacedLease({ namespace, limit: 500 })
    const holdfastCount = items.filter((item) => item.metadata?.annotations?.['holdfast/record'] !== undefined).length
    const more = metadata?._continue === undefined ? '' : ' or more'
    return finding('leases', `${items.length}${more} in the namespace, ${holdfastCount} used by Holdfast`)
  } catch (error) {
    if ((error as { code?: unknown }).code === 401)
      return finding('leases', 'authentication failed', ['all'], problem('renew the token or the certificate'))
    return finding('leases', 'unknown: this account cannot list them', [], note())
  }
}
