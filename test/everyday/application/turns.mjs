// The steps of a holder, of a leader or of a partition's owner, and the life of a task.
import { pause } from './repeat.mjs'

/** Does one step of work, and logs it if the lease was held from its start to its end. */
export async function workOneStep({ log, nowMs }, job, lease, ms = 250) {
  const startMs = nowMs()
  await pause(ms, lease.signal)
  const endMs = nowMs()
  if (lease.held) log('done', { job, key: lease.key, token: lease.token, startMs, endMs })
}

/** Resolves when the process stops. `leases.close()` then ends its tasks. */
export const untilStopping = ({ stopping }) =>
  new Promise((resolve) => (stopping.aborted ? resolve() : stopping.addEventListener('abort', resolve)))

/** Runs the task that `start` returns until it has called its argument. */
export async function runTaskUntilDone(startTask) {
  let task
  await new Promise((done) => (task = startTask(done)))
  await task.stop()
}
