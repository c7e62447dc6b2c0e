// The data that the demo's lease protects: two stored texts, called registers. The plain register accepts every write.
// The fenced register checks the writer's fencing token, atomically with the write.
import type { Grant } from '../../index.js'
import { StaleTokenError } from '../../index.js'
import type { RegisterName, WriteResult } from './messages.js'

export interface DemoRegisters {
  write(register: RegisterName, text: string, grant: Grant): Promise<WriteResult>
  read(register: RegisterName): Promise<string>
  /** Deletes the registers and closes their connection. */
  close(): Promise<void>
}

export function memoryRegisters(): DemoRegisters {
  const texts = { plain: '', fenced: '' }
  let admitted = { token: 0, claim: '' }
  return {
    async write(register, text, { token, claim }) {
      if (register === 'fenced') {
        if (token < admitted.token || (token === admitted.token && claim !== admitted.claim))
          return { is: 'stale', admitted: admitted.token }
        admitted = { token, claim }
      }
      texts[register] = text
      return { is: 'written' }
    },
    read: async (register) => texts[register],
    async close() {},
  }
}

export async function tryRegisterWrite(write: () => unknown): Promise<WriteResult> {
  try {
    await write()
    return { is: 'written' }
  } catch (error) {
    if (error instanceof StaleTokenError) return { is: 'stale', admitted: error.admitted ?? null }
    throw error
  }
}
