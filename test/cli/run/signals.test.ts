// Signals to `holdfast run` reach the command's whole process group, and Ctrl-C and Ctrl-Z work as for any shell job.
// `script` of util-linux provides a real terminal.
import { existsSync, writeFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { waitUntil } from '../../servers/waiting.js'
import {
  CLI_PATH,
  createWorkspace,
  isProcessAlive,
  type RunningProcess,
  releaseHolders,
  SHORT_TTL,
  startHolder,
  startShellOnTerminal,
  type Workspace,
  waitForNoProcess,
  waitForWaiter,
} from '../harness.js'
import { lockStore } from '../store-lock.js'

/** A shell with job control on a terminal of its own. */
function terminal(at: Workspace): RunningProcess {
  return startShellOnTerminal(at, 'bash --norc --noprofile -i', { ...at.env, PS1: 'prompt> ', TERM: 'dumb' })
}

const holdfast = `"${process.execPath}" "${CLI_PATH}"`

describe('signals', () => {
  it('SIGTSTP suspends a run that waits, and after SIGCONT it gets the key', async () => {
    const at = createWorkspace()
    await startHolder(at, 'k')
    const waiting = at.start('run', 'k', '--holder', 'second', '--wait', 'forever', '--', 'true')
    await waitForWaiter(at, 'k', 'second')
    waiting.kill('SIGTSTP')
    await waitUntil('it is stopped', () => at.processes().find(({ pid }) => pid === waiting.pid)?.state === 'T')
    waiting.kill('SIGCONT')
    releaseHolders(at)
    expect((await waiting.exited).code).toBe(0)
  })

  it.each(['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2', 'SIGWINCH'] as const)(
    '%s reaches every process of the group, and the exit code is that of the command',
    async (signal) => {
      const at = createWorkspace()
      // This is a Node program because a shell's background jobs ignore SIGINT and SIGQUIT.
      writeFileSync(
        at.file('inner.mjs'),
        `import { appendFileSync } from 'node:fs'
        process.on('${signal}', () => { appendFileSync('got', 'inner\\n'); process.exit() })
        setInterval(() => {}, 1e6)
        appendFileSync('ready', 'up\\n')`,
      )
      const trap = `trap 'echo outer >> got; wait; exit 5' ${signal.slice(3)}`
      const outer = at.script(
        'outer.sh',
        `"${process.execPath}" inner.mjs & ${trap}; echo up >> ready; while :; do sleep 0.01; done`,
      )
      const run = at.start('run', 'k', '--', ...outer)
      await waitUntil('both are ready', () => at.lines('ready').length === 2)
      run.kill(signal)
      expect((await run.exited).code).toBe(5)
      expect(at.lines('got').sort()).toEqual(['inner', 'outer'])
    },
  )

  it('SIGTERM does not interrupt the release', async () => {
    const at = createWorkspace()
    const run = at.start('run', 'k', '--', 'sh', '-c', 'touch started; while [ ! -e go ]; do sleep 0.05; done')
    await waitUntil('it runs', () => existsSync(at.file('started')))
    const unlock = lockStore(at)
    writeFileSync(at.file('go'), '')
    await waitUntil('the command has ended', () => !at.processes().some(({ command }) => command.startsWith('sh')))
    let sent = 0
    await waitUntil('the signals are sent', () => {
      run.kill('SIGTERM')
      return ++sent === 30
    })
    unlock()
    expect((await run.exited).code).toBe(0)
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(0)
  })

  it('ends with 128 + n when a signal comes while it waits, and a claim that waited holds nothing', async () => {
    const at = createWorkspace()
    const first = at.start('run', 'k', '--', 'sh', '-c', 'touch started; while [ ! -e go ]; do sleep 0.05; done')
    await waitUntil('the first runs', () => existsSync(at.file('started')))
    const second = at.start('run', 'k', '--holder', 'second', '--wait', 'forever', '--', 'touch', 'ran')
    await waitForWaiter(at, 'k', 'second')
    second.kill('SIGINT')
    expect((await second.exited).code).toBe(130)
    releaseHolders(at)
    expect((await first.exited).code).toBe(0)
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(0)
    expect(existsSync(at.file('ran'))).toBe(false)
  })
})

describe('on a terminal', () => {
  it('Ctrl-C ends the command, and leaves no process behind', async () => {
    const at = createWorkspace()
    const shell = terminal(at)
    shell.write(
      `${holdfast} run k -- sh -c 'trap "echo caught it; exit 9" INT; touch started; while :; do sleep 0.01; done'; echo code is $?\n`,
    )
    await waitUntil('it runs', () => existsSync(at.file('started')))
    shell.write('\x03')
    await waitUntil('the shell says how it ended', () => shell.stdout().includes('code is 9'))
    expect(shell.stdout()).toContain('caught it')
    shell.write('exit\n')
    await shell.exited
    await waitForNoProcess(at)
  })

  it('Ctrl-Z stops the command and holdfast but not the watchdog, and fg continues them', async () => {
    const at = createWorkspace()
    const shell = terminal(at)
    const script = 'trap "echo x > got" WINCH; while [ ! -e go ]; do echo x >> beats; sleep 0.01; done; exit 4'
    shell.write(`${holdfast} run k -- sh -c '${script}'\n`)
    await waitUntil('it runs', () => at.lines('beats').length > 0)
    // The command starts before holdfast knows its group. A forwarded signal shows that holdfast can stop the group.
    for (const { pid, command } of at.processes()) if (command.includes(CLI_PATH)) process.kill(pid, 'SIGWINCH')
    await waitUntil('holdfast forwards signals', () => existsSync(at.file('got')))
    shell.write('\x1a')
    await waitUntil('the shell says that it is stopped', () => /Stopped/.test(shell.stdout()))
    // A process stops only when it is next scheduled, which takes a while on a busy machine.
    await waitUntil('holdfast and the command are stopped, the watchdog is not', () => {
      const all = at.processes()
      const watchdog = all.find(({ command }) => command.includes('watchdog'))
      const command = all.filter(({ pgid }) => pgid === all.find(({ ppid }) => ppid === watchdog?.pid)?.pid)
      // A shell stays in the state D if its child is stopped between vfork and exec.
      const stopped = /^D*T[DT]*$/.test(command.map(({ state }) => state).join(''))
      return stopped && watchdog?.state === 'S' && all.find(({ pid }) => pid === watchdog.ppid)?.state === 'T'
    })
    const beats = at.lines('beats').length
    shell.write('fg\n')
    await waitUntil('it goes on', () => at.lines('beats').length > beats)
    releaseHolders(at)
    shell.write('echo code is $?\n')
    await waitUntil('the shell says how it ended', () => shell.stdout().includes('code is 4'))
  })

  it('a job that is stopped by Ctrl-Z past its ttl is ended, and fg says that the lease was lost', async () => {
    const at = createWorkspace()
    const shell = terminal(at)
    const script = 'echo $$ > pid; while :; do echo x >> beats; sleep 0.05; done'
    shell.write(`${holdfast} run k ${SHORT_TTL.join(' ')} -- sh -c '${script}'\n`)
    await waitUntil('it runs', () => at.lines('beats').length > 0)
    shell.write('\x1a')
    await waitUntil('the shell says that it is stopped', () => /Stopped/.test(shell.stdout()))
    expect((await at.holdfast('run', 'k', '--wait', '1m', '--', 'true')).code).toBe(0)
    expect(isProcessAlive(Number(at.read('pid')))).toBe(false)
    shell.write('fg\necho code is $?\n')
    await waitUntil('the shell says how it ended', () => shell.stdout().includes('code is 79'))
  })

  it('the command reads from the terminal and writes to it', async () => {
    const at = createWorkspace()
    const shell = terminal(at)
    shell.write(
      `${holdfast} run k -- sh -c 'test -t 0 && test -t 1 && echo is a terminal; read -r line; echo "read <$line>"'\n`,
    )
    await waitUntil('it runs', () => shell.stdout().includes('\nis a terminal'))
    shell.write('some words\n')
    await waitUntil('it has read', () => shell.stdout().includes('read <some words>'))
  })
})
