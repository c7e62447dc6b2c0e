// Line wrapping. `doctor` wraps its report to the width of a terminal, but not in a pipe. Text that a user searches for
// or copies stays on one line.
import { expect, it } from 'vitest'
import { wrapParagraph } from '../../src/cli/wrap.js'
import { waitUntil } from '../servers/waiting.js'
import { CLI_PATH, createWorkspace, startShellOnTerminal, type Workspace } from './harness.js'
import { runCliInProcess } from './in-process.js'

const COLUMNS = 70

async function runOnTerminal(workspace: Workspace, args: string): Promise<string[]> {
  const shellLine = `stty cols ${COLUMNS}; "${process.execPath}" "${CLI_PATH}" ${args}`
  const { stdout } = await startShellOnTerminal(workspace, shellLine).exited
  return stdout.split('\r\n')
}

const overlongLines = (lines: readonly string[]): string[] => lines.filter(({ length }) => length > COLUMNS)
const sortedWords = (lines: readonly string[]): string[] => lines.join(' ').split(/\s+/).sort()

it('doctor wraps its values and advice on a terminal without losing a word, but not in a pipe', async () => {
  const workspace = createWorkspace()
  await workspace.holdfast('run', 'k', '--', 'true')

  // The first line is the store's URL.
  const [, ...pipedLines] = (await workspace.holdfast('doctor')).stdout.split('\n')
  const [, ...terminalLines] = await runOnTerminal(workspace, 'doctor')

  expect(overlongLines(pipedLines)).not.toEqual([])
  expect(overlongLines(terminalLines)).toEqual([])
  expect(sortedWords(terminalLines)).toEqual(sortedWords(pipedLines))
})

it("check keeps a job's error on one line, so that a script under `ssh -t` can search for it", async () => {
  const workspace = createWorkspace()
  workspace.start('schedule', 'job', '--every', '1s', '--', 'false')
  await waitUntil('check reports a problem', async () => (await runCliInProcess(workspace, 'check')).code === 1)

  expect(await runOnTerminal(workspace, 'check')).toContainEqual(
    expect.stringMatching(/^Run failed .*COMMAND exited with 1/),
  )
})

it('wrapped advice keeps the command after "run:" on one line', () => {
  const advice = 'the functions are outdated. As their owner, run: holdfast schema postgres | psql app'

  expect(wrapParagraph(advice, 30)).toBe(
    'the functions are outdated.\n  As their owner, run:\n  holdfast schema postgres | psql app\n',
  )
})
