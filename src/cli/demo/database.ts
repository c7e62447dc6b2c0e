// The process `db` of the demo. It keeps a lease store, and two values, called registers, that the demo's client
// processes write. The store has a simulated clock, so every run of the demo behaves the same. The demo freezes one
// client with SIGSTOP, and a frozen client cannot exit by itself. So if the main process dies, `db` kills the clients.

import { rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { dirname } from 'node:path'
import type { Grant } from '../../index.js'
import { memoryStore } from '../../stores/memory/index.js'
import { openStoreUrl } from '../stores/index.js'
import { followInstructions } from './instructions.js'
import type { DatabaseInstruction, RegisterName, Reply } from './messages.js'
import { type DemoRegisters, memoryRegisters } from './registers.js'
import { storeOperations } from './remote-store.js'
import { type RpcHandlers, serveRpc } from './rpc.js'

const CLEANUP_TIMEOUT_MS = 3_000

const clientPids: number[] = []
let registers: DemoRegisters = memoryRegisters()
/** Contains the socket. Known from `open` on. */
let temporaryFolder: string | undefined
let simulatedNowMs = 0
const store = memoryStore({
  clock: {
    monoMs: () => simulatedNowMs,
    wallMs: () => simulatedNowMs,
    setTimer: () => ({ cancel() {}, keepAlive() {} }),
  },
})

const rpcHandlers: RpcHandlers = {
  ...storeOperations(store),
  capabilities: async () => store.capabilities,
  advance: async (ms: number) => {
    simulatedNowMs += ms
  },
  write: (register: RegisterName, text: string, grant: Grant) => registers.write(register, text, grant),
  read: (register: RegisterName) => registers.read(register),
}

// Ctrl-C reaches the whole process group. This process must outlive the main process to clean up.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => {})

followInstructions(handleInstruction)
process.on('disconnect', cleanUpAndExit)

async function handleInstruction(instruction: DatabaseInstruction): Promise<Reply | undefined> {
  switch (instruction.do) {
    case 'open': {
      const { socket: socketPath, storeUrl, name } = instruction
      temporaryFolder = dirname(socketPath)
      if (storeUrl !== null) registers = await openRegisters(storeUrl, name, temporaryFolder)
      const server = createServer((connection) => serveRpc(connection, rpcHandlers))
      await new Promise<void>((resolve) => server.listen(socketPath, resolve))
      return { is: 'done' }
    }
    case 'supervise':
      clientPids.push(instruction.pid)
      return undefined // no reply
    case 'clear': {
      // Once the registers are replaced, `cleanUpAndExit` cannot close them a second time.
      const oldRegisters = registers
      registers = memoryRegisters()
      await oldRegisters.close()
      return { is: 'done' }
    }
  }
}

async function openRegisters(url: string, name: string, folder: string): Promise<DemoRegisters> {
  const connection = await openStoreUrl(url)
  if (connection.registers === undefined) {
    await connection.store.close()
    return memoryRegisters()
  }

  await connection.ready?.()
  const storeRegisters = await connection.registers({ name, folder })
  return {
    ...storeRegisters,
    async close() {
      await storeRegisters.close()
      await connection.store.close()
    },
  }
}

async function cleanUpAndExit(): Promise<void> {
  killClients()
  setTimeout(removeFolderAndExit, CLEANUP_TIMEOUT_MS)
  await registers.close().catch(() => {})
  removeFolderAndExit()
}

function killClients(): void {
  for (const pid of clientPids) {
    try {
      process.kill(pid, 'SIGKILL')
    } catch {
      // The process has already exited.
    }
  }
}

/** The main process normally removes the folder, but it may have been killed. */
function removeFolderAndExit(): void {
  if (temporaryFolder !== undefined) rmSync(temporaryFolder, { recursive: true, force: true })
  process.exit()
}
