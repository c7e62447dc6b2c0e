// Freezes a server process, which keeps its connections open but stops responding.
import type { ChildProcess } from 'node:child_process'
import { readThreadStates } from './ps.js'
import { waitUntil } from './waiting.js'

/**
 * Resolves once every thread has stopped (state T). SIGSTOP reaches the threads one by one, and on a busy machine some
 * have kept running for 40 ms. That is long enough to answer a request that the test expects to hang.
 */
export async function freeze(server: ChildProcess | undefined): Promise<void> {
  const pid = server?.pid
  if (pid === undefined) throw new Error('a server that does not run cannot be frozen')

  process.kill(pid, 'SIGSTOP')
  await waitUntil(`server ${pid} has stopped`, () => readThreadStates(pid).every((state) => state === 'T'))
}
