// The output of `run` and `elect` while another process holds the key.
import { expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, releaseHolders, startHolder, startOnTerminal, waitForWaiter } from '../harness.js'

const ERASE = '\r\x1b[K'

it.each([
  ['run k --wait 1m', 'up to 1m'],
  ['elect k', 'no time limit'],
])('on a terminal %s updates one line, and erases it before the command starts', async (args, limit) => {
  const at = createWorkspace()
  await startHolder(at, 'k', '--holder', 'first\x07')
  const waiting = startOnTerminal(at, `${args} -- echo done`)
  await waitUntil('the time has advanced', () => new Set(waiting.stdout().match(/waiting \d+ s/g)).size > 1)
  expect(waiting.stdout().replace(/\d+ s/, 'N s')).toContain(
    `holdfast: waiting N s (${limit}) for "k", held by first\\u{7}`,
  )
  expect(waiting.stdout()).not.toContain('\n')
  releaseHolders(at)
  await waitUntil('the command has run', () => waiting.stdout().includes('done'))
  expect(waiting.stdout()).toContain(`${ERASE}done`)
})

it('a terminal without cursor control gets one plain line', async () => {
  const at = createWorkspace()
  await startHolder(at, 'k', '--holder', 'first')
  at.env.TERM = 'dumb'
  const waiting = startOnTerminal(at, 'run k --wait 1m -- true')
  await waitUntil('it prints a line', () => waiting.stdout().includes('\n'))
  expect(waiting.stdout()).toBe('holdfast: waiting (up to 1m) for "k", held by first\r\n')
})

it('--quiet prints nothing for a skipped or waiting run, keeps exit code 75, and still prints errors', async () => {
  const at = createWorkspace()
  delete at.env.HOLDFAST_STORE // the default store would otherwise be announced
  await startHolder(at, 'k')
  const skipped = await at.holdfast('run', 'k', '--wait', '0s', '--quiet', '--', 'true')
  expect(skipped).toMatchObject({ code: 75, stdout: '', stderr: '' })
  const waiting = startOnTerminal(at, 'run k --wait 1m --holder second --quiet -- missing')
  await waitForWaiter(at, 'k', 'second')
  releaseHolders(at)
  expect(await waiting.exited).toMatchObject({
    code: 127,
    stdout: 'holdfast: "missing" was not found: check its name and PATH\r\n',
  })
})
