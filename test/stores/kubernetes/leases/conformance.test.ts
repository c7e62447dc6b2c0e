// The Kubernetes store under the whole suite, through the service account that is mounted into a pod.
import { afterAll } from 'vitest'
import { kubernetesStore } from '../../../../src/stores/kubernetes/index.js'
import { kubernetesConformance } from '../conformance.js'
import { type Mounted, mount } from '../harness.js'

const pods: Mounted[] = []

kubernetesConformance('kubernetes by the mount of a pod', (server, namespace) => {
  const pod = mount(server, namespace)
  pods.push(pod)
  return () => kubernetesStore(pod.api, { namespace: namespace.name })
})

afterAll(() => {
  for (const pod of pods) pod.remove()
})
