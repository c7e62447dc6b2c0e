// The client processes `a` and `b` of the demo. They use the library as any program would, one instruction at a time.
import { createLeases, type Lease, LeaseHeldError, type Leases, type StoreCapabilities } from '../../index.js'
import { connect } from '../connect.js'
import { followInstructions } from './instructions.js'
import type { ClientInstruction, ClientSetup, Reply, WriteResult } from './messages.js'
import { connectToDemoDatabase, type RpcCall, remoteStore } from './remote-store.js'

let name = ''
let setup: ClientSetup | undefined
let leases: Leases | undefined
let call: RpcCall | undefined
let lease: Lease | undefined

process.on('disconnect', () => process.exit())
followInstructions(act)

async function act(instruction: ClientInstruction): Promise<Reply> {
  switch (instruction.do) {
    case 'start':
      return start(instruction.name, instruction.setup)
    case 'acquire':
      return acquire(instruction.waitMs)
    case 'check':
      // After this check, the demo's main process freezes this client (SIGSTOP), and then tells it to write.
      mine().assertHeld()
      return { is: 'checked', held: true }
    case 'write':
      return need(call)<WriteResult>('write', instruction.register, `the report of ${name}`, mine().grant)
    case 'status':
      return { is: 'checked', held: mine().held }
    case 'release':
      await mine().release()
      return { is: 'done' }
  }
}

async function start(as: string, into: ClientSetup): Promise<Reply> {
  name = as
  setup = into
  const connection = await connectToDemoDatabase(into.socket)
  call = connection.call
  const store =
    into.storeUrl === null
      ? remoteStore(call, connection.socket, await call<StoreCapabilities>('capabilities'))
      : (await connect({ url: into.storeUrl, isDefault: false })).store
  const { ttlMs } = into
  // The default call timeout is a fraction of the ttl, and the demo's ttl is short. A distant store or a first
  // connection could take longer than that default.
  leases = createLeases({ store, holder: name, ttlMs, renewEveryMs: ttlMs / 3, callTimeoutMs: ttlMs / 2 })
  return { is: 'done' }
}

async function acquire(waitMs: number): Promise<Reply> {
  const from = performance.now()
  try {
    lease = await need(leases).acquire(need(setup).key, { waitMs })
    return { is: 'granted', token: lease.token, waitedMs: performance.now() - from }
  } catch (error) {
    if (!(error instanceof LeaseHeldError)) throw error
    return { is: 'held', by: error.holder, remainingMs: error.remainingMs }
  }
}

const mine = () => need(lease)

function need<Value>(value: Value | undefined): Value {
  if (value === undefined) throw new Error('the steps of the demo ran out of order: please report this as a bug')
  return value
}
