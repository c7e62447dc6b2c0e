// Compiled, not run. Checks that the store accepts the types of the Kubernetes client. That package has only ES
// modules, so TypeScript 5.4 cannot compile this file as CommonJS.
import { CoordinationV1Api, KubeConfig, Watch } from '@kubernetes/client-node'
import { createLeases } from 'holdfast'
import { kubernetesStore } from 'holdfast/kubernetes'

const config = new KubeConfig()
const api = config.makeApiClient(CoordinationV1Api)
createLeases({ store: kubernetesStore(api, { namespace: 'jobs', watch: new Watch(config) }) })
