// The output of `run` and `elect` while another process holds the key.
import { expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, releaseHolders, startHolder, startOnTerminal, waitForWaiter } from '../harness.js'

const ERASE_LINE = '\r\x1b[K'

it.each([
  ['run k --wait 1m', 'up to 1m'],
  ['elect k', 'no time limit'],
])('on a terminal, %s redraws one status line, and erases it before the command starts', async (args, limitText) => {
  const workspace = createWorkspace()
  // The control character in the holder's name must be printed escaped.
  await startHolder(workspace, 'k', '--holder', 'first\x07')

  const waiter = startOnTerminal(workspace, `${args} -- echo done`)
  await waitUntil('the displayed time has advanced', () => new Set(waiter.stdout().match(/waiting \d+ s/g)).size > 1)
  expect(waiter.stdout().replace(/\d+ s/, 'N s')).toContain(
    `holdfast: waiting N s (${limitText}) for "k", held by first\\u{7}`,
  )
  expect(waiter.stdout()).not.toContain('\n')

  releaseHolders(workspace)
  await waitUntil('the command has run', () => waiter.stdout().includes('done'))
  expect(waiter.stdout()).toContain(`${ERASE_LINE}done`)
})

it('on a terminal without cursor control, a waiting run prints one plain line', async () => {
  const workspace = createWorkspace()
  await startHolder(workspace, 'k', '--holder', 'first')
  workspace.env.TERM = 'dumb'

  const waiter = startOnTerminal(workspace, 'run k --wait 1m -- true')
  await waitUntil('the waiter prints a line', () => waiter.stdout().includes('\n'))

  expect(waiter.stdout()).toBe('holdfast: waiting (up to 1m) for "k", held by first\r\n')
})

it('--quiet prints nothing for a skipped or waiting run, keeps exit code 75, and still prints errors', async () => {
  const workspace = createWorkspace()
  await startHolder(workspace, 'k')

  const skipped = await workspace.holdfast('run', 'k', '--wait', '0s', '--quiet', '--', 'true')
  expect(skipped).toMatchObject({ code: 75, stdout: '', stderr: '' })

  const waiter = startOnTerminal(workspace, 'run k --wait 1m --holder second --quiet -- missing')
  await waitForWaiter(workspace, 'k', 'second')
  releaseHolders(workspace)
  expect(await waiter.exited).toMatchObject({
    code: 127,
    stdout: 'holdfast: "missing" was not found: check its name and PATH\r\n',
  })
})
