// The report of `doctor` is wrapped to the width of a terminal, and stays on single lines in a pipe.
import { expect, it } from 'vitest'
import { wrapParagraph } from '../../src/cli/wrap.js'
import { waitUntil } from '../servers/waiting.js'
import { CLI_PATH, createWorkspace, startShellOnTerminal, type Workspace } from './harness.js'
import { runCliInProcess } from './in-process.js'

const COLUMNS = 70

async function linesOnTerminal(at: Workspace, args: string): Promise<string[]> {
  const { stdout } = await startShellOnTerminal(at, `stty cols ${COLUMNS}; "${process.execPath}" "${CLI_PATH}" ${args}`)
    .exited
  return stdout.split('\r\n')
}

const tooLong = (lines: readonly string[]): string[] => lines.filter(({ length }) => length > COLUMNS)
const wordsOf = (lines: readonly string[]): string[] => lines.join(' ').split(/\s+/).sort()

it('doctor wraps its values and advice on a terminal without losing a word, but not in a pipe', async () => {
  const at = createWorkspace()
  await at.holdfast('run', 'k', '--', 'true')
  const [, ...piped] = (await at.holdfast('doctor')).stdout.split('\n')
  const [, ...shown] = await linesOnTerminal(at, 'doctor')
  expect(tooLong(piped)).not.toEqual([])
  expect(tooLong(shown)).toEqual([])
  expect(wordsOf(shown)).toEqual(wordsOf(piped))
})

it("check keeps a job's error on one line, so that a script under `ssh -t` can search for it", async () => {
  const at = createWorkspace()
  at.start('schedule', 'job', '--every', '1s', '--', 'false')
  await waitUntil('a problem', async () => (await runCliInProcess(at, 'check')).code === 1)
  expect(await linesOnTerminal(at, 'check')).toContainEqual(
    expect.stringMatching(/^Run failed .*COMMAND exited with 1/),
  )
})

it('wrapped advice keeps the command after "run:" on one line', () => {
  expect(
    wrapParagraph('the functions are outdated. As their owner, run: holdfast schema postgres | psql app', 30),
  ).toBe('the functions are outdated.\n  As their owner, run:\n  holdfast schema postgres | psql app\n')
})
