// The store keeps a short error for a failed COMMAND, and the log has the full message.
import { expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, SHORT_TTL, type Workspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

const KEY = 'nightly-backup-of-the-orders-database'

const waitForRecordedError = (workspace: Workspace): Promise<string> =>
  waitUntil('an error is recorded', async () => {
    const { stdout } = await runCliInProcess(workspace, 'show', KEY, '--json')
    return /"error": "(.*)"/.exec(stdout)?.[1] ?? false
  })

it.each([
  ['schedule', ['--every', '1s'], /^holdfast: the run of \S+Z failed: COMMAND exited with 11$/m],
  ['elect', [], /^holdfast: COMMAND exited with 11; trying again/m],
])('%s records only the exit code of a failed COMMAND', async (command, options, logLine) => {
  const workspace = createWorkspace()

  const worker = workspace.start(command, KEY, ...options, '--', 'sh', '-c', 'exit 11')
  await waitUntil('the failure is logged', () => logLine.test(worker.stderr()))

  expect(await waitForRecordedError(workspace)).toBe('COMMAND exited with 11')
})

it('schedule records a lost lease without the key and token, so that the reason is not truncated', async () => {
  const workspace = createWorkspace()
  const script = 'echo x >> started; sleep 600'
  const worker = workspace.start('schedule', KEY, '--every', '1s', ...SHORT_TTL, '--', 'sh', '-c', script)
  await waitUntil('the command runs', () => workspace.lines('started').length > 0)

  await runCliInProcess(workspace, 'revoke', KEY)

  expect(await waitForRecordedError(workspace)).toMatch(
    /^the lease ended: [a-z ]+; COMMAND was terminated, so check whether its work is complete$/,
  )
  await waitUntil('the key is logged', () => worker.stderr().includes(`holdfast: the lease on "${KEY}" (token `))
})
