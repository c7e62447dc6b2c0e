// Blocks the event loop past the expiry of a lease, while another holder takes the key.
import { memoryStore } from 'holdfast/memory'
import { faultyStore } from 'holdfast/testing'
import { blockEventLoop, createClient, pause, printLine } from './client.mjs'

const memory = memoryStore()
const store = faultyStore(memory)
const leases = await createClient({ store })

try {
  const value = await leases.hold('k', { ttlMs: 500 }, async (lease) => {
    const { signal } = lease
    await pause(300)
    const renewalsBeforeBlock = store.callsOf('renew').length

    blockEventLoop(1_500)
    // The lease has expired in the store too, so the store grants the key to the next holder.
    const nextAcquire = memory.acquire({ key: 'k', claim: 'next', holder: 'next', ttlMs: 60_000 })

    printLine(`held ${lease.held}`)
    await new Promise((resolve) => setTimeout(resolve, 0))
    printLine(`aborted ${signal.aborted}`)
    await pause(100)
    printLine(`renewals after the block ${store.callsOf('renew').length - renewalsBeforeBlock}`)
    printLine(`next ${(await nextAcquire).is}`)
    return 42
  })
  printLine(`value ${value}`)
} catch (error) {
  printLine(`error ${error.code} ${error.outcome?.value}`)
}

printLine(`holder ${(await memory.inspect('k')).holder}`)
process.exit(0)
