// A server that stands still, with its connections open. SIGSTOP reaches the threads of a process one by one: on a busy
// machine some of them went on for 40 ms, long enough to answer the request that was to find a server that hangs.
import type { ChildProcess } from 'node:child_process'
import { readThreadStates } from './ps.js'
import { waitUntil } from './waiting.js'

/** Resolves once none of its threads runs. */
export async function freeze(server: ChildProcess | undefined): Promise<void> {
  const pid = server?.pid
  if (pid === undefined) throw new Error('a server that does not run cannot be frozen')
  process.kill(pid, 'SIGSTOP')
  await waitUntil(`server ${pid} stands still`, () => readThreadStates(pid).every((state) => state === 'T'))
}
