// Runs the whole conformance suite on the Kubernetes store, through the in-cluster client.
import { afterAll } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { defineConformanceTests } from '../conformance.js'
import { type MountedServiceAccount, mountServiceAccount } from '../harness.js'

const pods: MountedServiceAccount[] = []

defineConformanceTests('kubernetes by the mount of a pod', (server, namespace) => {
  const pod = mountServiceAccount(server, namespace)
  pods.push(pod)
  return () => kubernetesStore(pod.api, { namespace: namespace.name })
})

afterAll(() => {
  for (const pod of pods) pod.remove()
})
