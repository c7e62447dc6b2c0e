// Helpers for work under a lease: one logged step of a holder, leader or partition owner, and the lifetime of a task.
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

/** Starts a task with `startTask(done)`, and stops it once it has called `done`. */
export async function runTaskUntilDone(startTask) {
  let task
  await new Promise((done) => (task = startTask(done)))
  await task.stop()
}
