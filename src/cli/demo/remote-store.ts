// Gives the demo's clients access to the store in the database process, over a socket.
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import type { LeaseRecord, LeaseStore, StoreCapabilities } from '../../index.js'
import { type RpcHandlers, rpcClient } from './rpc.js'

export type RpcCall = ReturnType<typeof rpcClient>

export async function connectToDemoDatabase(path: string): Promise<{ call: RpcCall; socket: Socket }> {
  const socket = connect(path)
  await once(socket, 'connect')
  return { call: rpcClient(socket), socket }
}

export function remoteStore(call: RpcCall, socket: Socket, capabilities: StoreCapabilities): LeaseStore {
  return {
    name: 'demo',
    contract: 1,
    capabilities,
    acquire: (request) => call('acquire', request),
    renew: (leases) => call('renew', leases),
    release: (grant) => call('release', grant),
    withdraw: (key, claim) => call('withdraw', key, claim),
    inspect: (key) => call('inspect', key),
    async *list(options) {
      yield* await call<LeaseRecord[]>('list', options ?? {})
    },
    revoke: (key, options) => call('revoke', key, options ?? {}),
    async close() {
      socket.end()
    },
  }
}

export const storeOperations = (store: LeaseStore): RpcHandlers => ({
  acquire: (request: Parameters<LeaseStore['acquire']>[0]) => store.acquire(request),
  renew: (leases: Parameters<LeaseStore['renew']>[0]) => store.renew(leases),
  release: (grant: Parameters<LeaseStore['release']>[0]) => store.release(grant),
  withdraw: (key: string, claim: string) => store.withdraw(key, claim),
  inspect: (key: string) => store.inspect(key),
  async list(options: Parameters<LeaseStore['list']>[0]) {
    const records: LeaseRecord[] = []
    for await (const record of store.list(options)) records.push(record)
    return records
  },
  revoke: (key: string, options: Parameters<LeaseStore['revoke']>[1]) => store.revoke(key, options),
})
