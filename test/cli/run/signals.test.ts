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

const CTRL_C = '\x03'
const CTRL_Z = '\x1a'
const HOLDFAST = `"${process.execPath}" "${CLI_PATH}"`
const RUN_UNTIL_GO = 'touch started; while [ ! -e go ]; do sleep 0.05; done'

/** Starts a shell with job control on its own terminal. */
function startInteractiveShell(workspace: Workspace): RunningProcess {
  const env = { ...workspace.env, PS1: 'prompt> ', TERM: 'dumb' }
  return startShellOnTerminal(workspace, 'bash --norc --noprofile -i', env)
}

describe('signals to holdfast run', () => {
  it('SIGTSTP suspends a waiting run, which gets the key after SIGCONT', async () => {
    const workspace = createWorkspace()
    await startHolder(workspace, 'k')
    const waiter = workspace.start('run', 'k', '--holder', 'second', '--wait', 'forever', '--', 'true')
    await waitForWaiter(workspace, 'k', 'second')

    waiter.kill('SIGTSTP')
    await waitUntil(
      'the waiter is suspended',
      () => workspace.processes().find(({ pid }) => pid === waiter.pid)?.state === 'T',
    )

    waiter.kill('SIGCONT')
    releaseHolders(workspace)
    expect((await waiter.exited).code).toBe(0)
  })

  it.each(['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT', 'SIGUSR1', 'SIGUSR2', 'SIGWINCH'] as const)(
    "%s reaches the command and its child, and holdfast exits with the command's exit code",
    async (signal) => {
      const workspace = createWorkspace()
      // The child is a Node program because a shell's background jobs ignore SIGINT and SIGQUIT.
      writeFileSync(
        workspace.file('inner.mjs'),
        `import { appendFileSync } from 'node:fs'
        process.on('${signal}', () => { appendFileSync('got', 'inner\\n'); process.exit() })
        setInterval(() => {}, 1e6)
        appendFileSync('ready', 'up\\n')`,
      )
      const trap = `trap 'echo outer >> got; wait; exit 5' ${signal.slice(3)}`
      const command = workspace.script(
        'outer.sh',
        `"${process.execPath}" inner.mjs & ${trap}; echo up >> ready; while :; do sleep 0.01; done`,
      )
      const run = workspace.start('run', 'k', '--', ...command)
      await waitUntil('both processes have signal handlers', () => workspace.lines('ready').length === 2)

      run.kill(signal)

      expect((await run.exited).code).toBe(5)
      expect(workspace.lines('got').sort()).toEqual(['inner', 'outer'])
    },
  )

  it('SIGTERM after the command has exited does not interrupt the release of the lease', async () => {
    const workspace = createWorkspace()
    const run = workspace.start('run', 'k', '--', 'sh', '-c', RUN_UNTIL_GO)
    await waitUntil('the command runs', () => existsSync(workspace.file('started')))

    // The command exits while the store is locked, so the release is still pending when the signals arrive.
    const unlock = lockStore(workspace)
    writeFileSync(workspace.file('go'), '')
    await waitUntil(
      'the command has exited',
      () => !workspace.processes().some(({ command }) => command.startsWith('sh')),
    )
    let signalCount = 0
    await waitUntil('30 signals are sent, one for each poll', () => {
      run.kill('SIGTERM')
      return ++signalCount === 30
    })
    unlock()

    expect((await run.exited).code).toBe(0)
    expect((await workspace.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(0)
  })

  it('SIGINT makes a waiting run exit with 130, and the key is not granted to it later', async () => {
    const workspace = createWorkspace()
    const holder = workspace.start('run', 'k', '--', 'sh', '-c', RUN_UNTIL_GO)
    await waitUntil("the holder's command runs", () => existsSync(workspace.file('started')))
    const waiter = workspace.start('run', 'k', '--holder', 'second', '--wait', 'forever', '--', 'touch', 'ran')
    await waitForWaiter(workspace, 'k', 'second')

    waiter.kill('SIGINT')
    expect((await waiter.exited).code).toBe(130) // 128 + the number of SIGINT

    releaseHolders(workspace)
    expect((await holder.exited).code).toBe(0)
    expect((await workspace.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(0)
    expect(existsSync(workspace.file('ran'))).toBe(false)
  })
})

describe('holdfast run on a terminal', () => {
  it("Ctrl-C runs the command's SIGINT handler, and leaves no process behind", async () => {
    const workspace = createWorkspace()
    const shell = startInteractiveShell(workspace)
    shell.write(
      `${HOLDFAST} run k -- sh -c 'trap "echo caught it; exit 9" INT; touch started; while :; do sleep 0.01; done'; echo code is $?\n`,
    )
    await waitUntil('the command runs', () => existsSync(workspace.file('started')))

    shell.write(CTRL_C)
    await waitUntil('the shell prints exit code 9', () => shell.stdout().includes('code is 9'))
    expect(shell.stdout()).toContain('caught it')

    shell.write('exit\n')
    await shell.exited
    await waitForNoProcess(workspace)
  })

  it('Ctrl-Z suspends the command and holdfast but not the watchdog, and fg resumes them', async () => {
    const workspace = createWorkspace()
    const shell = startInteractiveShell(workspace)
    const script = 'trap "echo x > got" WINCH; while [ ! -e go ]; do echo x >> beats; sleep 0.01; done; exit 4'
    shell.write(`${HOLDFAST} run k -- sh -c '${script}'\n`)
    await waitUntil('the command runs', () => workspace.lines('beats').length > 0)
    // The command starts before holdfast knows its group. A forwarded signal shows that holdfast can stop the group.
    for (const { pid, command } of workspace.processes()) if (command.includes(CLI_PATH)) process.kill(pid, 'SIGWINCH')
    await waitUntil('holdfast forwards signals', () => existsSync(workspace.file('got')))

    shell.write(CTRL_Z)
    await waitUntil('the shell reports a stopped job', () => /Stopped/.test(shell.stdout()))
    // A process stops only when it is next scheduled, which takes a while on a busy machine.
    await waitUntil('holdfast and the command are stopped, the watchdog is not', () => {
      // holdfast is the watchdog's parent, and the command is its child. State T is stopped, and S is sleeping.
      const processes = workspace.processes()
      const watchdog = processes.find(({ command }) => command.includes('watchdog'))
      const commandGroup = processes.filter(
        ({ pgid }) => pgid === processes.find(({ ppid }) => ppid === watchdog?.pid)?.pid,
      )
      // A shell stays in the state D if its child is stopped between vfork and exec.
      const isCommandStopped = /^D*T[DT]*$/.test(commandGroup.map(({ state }) => state).join(''))
      return (
        isCommandStopped && watchdog?.state === 'S' && processes.find(({ pid }) => pid === watchdog.ppid)?.state === 'T'
      )
    })

    const beatsBefore = workspace.lines('beats').length
    shell.write('fg\n')
    await waitUntil('the command resumes', () => workspace.lines('beats').length > beatsBefore)

    releaseHolders(workspace)
    shell.write('echo code is $?\n')
    await waitUntil('the shell prints exit code 4', () => shell.stdout().includes('code is 4'))
  })

  it('a command that Ctrl-Z suspends past its TTL is killed, and after fg holdfast exits with 79', async () => {
    const workspace = createWorkspace()
    const shell = startInteractiveShell(workspace)
    const script = 'echo $$ > pid; while :; do echo x >> beats; sleep 0.05; done'
    shell.write(`${HOLDFAST} run k ${SHORT_TTL.join(' ')} -- sh -c '${script}'\n`)
    await waitUntil('the command runs', () => workspace.lines('beats').length > 0)

    shell.write(CTRL_Z)
    await waitUntil('the shell reports a stopped job', () => /Stopped/.test(shell.stdout()))

    // A second run gets the key once the lease has expired.
    expect((await workspace.holdfast('run', 'k', '--wait', '1m', '--', 'true')).code).toBe(0)
    expect(isProcessAlive(Number(workspace.read('pid')))).toBe(false)

    shell.write('fg\necho code is $?\n')
    await waitUntil('the shell prints exit code 79', () => shell.stdout().includes('code is 79'))
  })

  it('the command can read from the terminal and write to it', async () => {
    const workspace = createWorkspace()
    const shell = startInteractiveShell(workspace)

    shell.write(
      `${HOLDFAST} run k -- sh -c 'test -t 0 && test -t 1 && echo is a terminal; read -r line; echo "read <$line>"'\n`,
    )
    // The line break tells the command's output from the terminal's echo of the line above.
    await waitUntil('the command has found a terminal', () => shell.stdout().includes('\nis a terminal'))

    shell.write('some words\n')
    await waitUntil('the command has read the input', () => shell.stdout().includes('read <some words>'))
  })
})
