// The side of the IPC channel that runs in the demo's child processes.
import { messageOf } from '../../core/causes.js'
import { lookBeside } from '../clients.js'
import type { Reply } from './messages.js'

/** Passes each instruction of the main process to `act`, and sends back its reply, if there is one, or its error. */
export function followInstructions<Message>(act: (instruction: Message) => Promise<Reply | undefined>): void {
  for (const script of process.argv.slice(2)) lookBeside(script)
  process.on('message', async (instruction: Message) => {
    const reply = await act(instruction).catch((error): Reply => ({ is: 'failed', message: messageOf(error) }))
    if (reply !== undefined) process.send?.(reply)
  })
}
