// While a slot is moving, an ioredis Cluster sends ASKING before each redirected command, and ignores its result. If
// the connection to the slot's new node closes, that ASKING is an unhandled rejection, which ends the process. The
// command itself is retried or rejected as usual, so it is enough to mark the rejection as handled.
import { memoizeOnClient } from '../../shared/memoize-on-client.js'

interface ClusterNode {
  asking?(...args: unknown[]): Promise<unknown> | undefined
}

interface Cluster {
  nodes?(): ClusterNode[]
  on?(event: '+node', listener: (node: ClusterNode) => void): unknown
}

/** Covers the present and future nodes of the Cluster. */
export function handleAskingErrors(client: object): void {
  const cluster: Cluster = client
  memoizeOnClient(cluster, 'redis.asking', () => {
    const nodes = cluster.nodes?.()
    if (Array.isArray(nodes)) nodes.forEach(ignoreAskingRejections) // A Proxy may have returned a promise.
    cluster.on?.('+node', ignoreAskingRejections)
    return {}
  })
}

function ignoreAskingRejections(node: ClusterNode): void {
  const { asking } = node
  if (asking === undefined) return

  // Once for each node, because every new Proxy around the Cluster looks like another client.
  memoizeOnClient(node, 'redis.asking', () => {
    // Private API of ioredis: asking, which a redirection calls on the node's own client.
    node.asking = (...args) => {
      const reply = asking.apply(node, args)
      reply?.catch(() => {})
      return reply
    }
    return {}
  })
}
