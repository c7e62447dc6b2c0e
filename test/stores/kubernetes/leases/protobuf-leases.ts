// Leases as client-go asks for them since 0.32: protobuf both ways, JSON accepted as well (`PrefersProtobuf` in
// kubernetes/typed/coordination/v1/lease.go, `UseProtobufAsDefault` in rest/request.go).
import { request } from 'node:https'
import type { KubernetesLease } from '../../../../src/stores/kubernetes/index.js'
import type { KubernetesServer } from '../../../servers/kubernetes.js'
import { type ApiObject, decodeObject, encodeObject } from '../../../servers/kubernetes-protobuf.js'
import type { LeaseLock } from './elector.js'

const PROTOBUF = 'application/vnd.kubernetes.protobuf'

export function protobufLeases(server: KubernetesServer, token = 'admin'): LeaseLock {
  const ask = (method: string, namespace: string, name = '', body?: KubernetesLease) =>
    new Promise<KubernetesLease>((resolve, reject) => {
      const path = `/apis/coordination.k8s.io/v1/namespaces/${namespace}/leases${name === '' ? '' : `/${name}`}`
      const headers = {
        Authorization: `Bearer ${token}`,
        Accept: `${PROTOBUF},application/json`,
        ...(body === undefined ? {} : { 'Content-Type': PROTOBUF }),
      }
      const sent = request(`${server.url}${path}`, { method, headers, ca: server.ca }, async (response) => {
        const pieces: Buffer[] = []
        for await (const piece of response) pieces.push(piece)
        const answer: ApiObject & { code?: number } = decodeObject(Buffer.concat(pieces), '')
        if (answer.kind === 'Status') reject(Object.assign(new Error('refused'), answer))
        else resolve(answer)
      })
      sent.on('error', reject)
      sent.end(body && encodeObject({ ...body, apiVersion: 'coordination.k8s.io/v1', kind: 'Lease' }))
    })
  return {
    readNamespacedLease: ({ namespace, name }) => ask('GET', namespace, name),
    createNamespacedLease: ({ namespace, body }) => ask('POST', namespace, '', body),
    replaceNamespacedLease: ({ namespace, name, body }) => ask('PUT', namespace, name, body),
  }
}
