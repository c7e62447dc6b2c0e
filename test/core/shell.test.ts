// A printed command is exact, or absent.
import { expect, it } from 'vitest'
import { createLeases } from '../../src/index.js'
import { memoryStore } from '../../src/stores/memory/index.js'
import { rerunCommand } from '../../src/tasks/schedule/rerun-command.js'
import { VirtualClock } from '../../src/testing/index.js'
import { createWorkspace } from '../cli/harness.js'
import { waitUntil } from '../servers/waiting.js'
import { captureWarnings } from './capture-warnings.js'
import { parseWithShell } from './shell-arguments.js'

const PLAIN = ['a  b', "Ada's", '$HOME `echo x` "*" \\n!', '~', '#1', '{a,b}']
const UNPRINTABLE = ['größe 👩‍💻', 'a\tb\nc', '\x1b[0m', '\t7 100%s \\n it\'s "$HOME" `x` ) !']

it.each([...PLAIN, ...UNPRINTABLE])('the command for the schedule %j is one printable line for every shell', (name) => {
  const command = rerunCommand(name, 1)
  expect(command).not.toMatch(/\p{C}/u)
  for (const shell of ['sh', 'bash'])
    expect(parseWithShell(command, shell)).toEqual(['run-now', name, '--scheduled-for', '1970-01-01T00:00:00.001Z'])
})

it.each(['a\tb\n\n', '\n', '-\t'])('the command keeps the first and the last character of the name %j', (name) => {
  expect(parseWithShell(rerunCommand(name, 1))).toContain(name)
})

async function warningOfFailedRun(name: string, message = 'the mail server is down'): Promise<string> {
  const [printed, clock] = [captureWarnings(), new VirtualClock()]
  const leases = createLeases({ store: memoryStore({ clock }), clock })
  leases.schedule(name, 1_000, () => Promise.reject(new Error(message)))
  await clock.advance(1_500)
  await leases.close()
  return printed[0] ?? ''
}

it.each(['expire-password=90d', "password='; echo x; '", 'sync redis://app:secret@db', 'a pwd='])(
  'a warning gives no command for the schedule %j, since a mask would change it',
  async (name) => {
    const warning = await warningOfFailedRun(name)
    expect(warning).toContain('repeat the run with the command that `holdfast check` prints')
    expect(warning).not.toContain('run-now')
  },
)

it.each(["bad password='abc", 'cannot reach redis://app:x'])(
  'the mask in the error %j does not reach into the command',
  async (message) => {
    const name = message.includes("'") ? 'a b' : 'a@b'
    const [, command = ''] = /`(holdfast run-now .*)`/.exec(await warningOfFailedRun(name, message)) ?? []
    expect(parseWithShell(command)).toEqual(['run-now', name, '--scheduled-for', expect.any(String)])
  },
)

it('holdfast schedule prints exact commands for a skipped run, or none', async () => {
  const at = createWorkspace()
  const logOf = async (name: string): Promise<string> => {
    const worker = at.start('schedule', name, '* * * * * *', '--', 'sleep', '1.2')
    await waitUntil('a skipped run', () => worker.stderr().includes('to backfill this run: '))
    worker.kill('SIGTERM')
    return (await worker.exited).stderr
  }
  const name = `$HOME's \`echo x\` ${'long '.repeat(20)}`
  const [exact, masked] = await Promise.all([logOf(name), logOf('expire-password=90d')])
  expect(parseWithShell(/; see (.*)/.exec(exact)?.[1] ?? '')).toEqual(['show', name])
  expect(masked).toContain(
    '; see holdfast check\nholdfast: to backfill this run: the command that holdfast check prints\n',
  )
})
