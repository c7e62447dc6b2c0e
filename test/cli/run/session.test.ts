// COMMAND's POSIX session can contain additional process groups: a script's step under `timeout`, or the workers of a
// supervisor. When holdfast stops COMMAND, it must stop these too before it releases the key.
import { describe, it } from 'vitest'
import { requires } from '../../servers/programs.js'
import { waitUntil } from '../../servers/waiting.js'
import {
  createWorkspace,
  isProcessAlive,
  type OnTestFinished,
  releaseHolders,
  SHORT_TTL,
  type Workspace,
  waitForNoProcess,
} from '../harness.js'
import { freezeHolder } from '../store-lock.js'

const WAIT_FOR_GO = 'while [ ! -e go ]; do sleep 0.05; done'

/**
 * Starts holdfast with a bash script, which by default runs the script `step` under `timeout`. The step logs its pid in
 * the file `pids` and its signals in the file `signals`, and exits only after `releaseHolders`.
 */
function startJob(onTestFinished: OnTestFinished, commandLine: string, script = 'timeout 600 sh step; echo finished') {
  const workspace = createWorkspace(onTestFinished)
  const traps = ['INT', 'TERM', 'QUIT', 'HUP'].map((name) => `trap 'echo SIG${name} >> signals' ${name}`)
  workspace.script('step', `${traps.join('; ')}; echo $$ >> pids; ${WAIT_FOR_GO}`)
  return { workspace, job: workspace.start(...commandLine.split(' '), '--', 'bash', '-c', script) }
}

const waitForStepPid = (workspace: Workspace): Promise<number> =>
  waitUntil('the step runs', () => Number(workspace.lines('pids')[0]) || false)

const findWatchdogPid = (workspace: Workspace): number =>
  workspace.processes().find(({ command }) => command.includes('watchdog'))?.pid ?? Number.NaN

describe.concurrent('a step that COMMAND runs under `timeout`', () => {
  requires('linux')

  it.for<[string, NodeJS.Signals]>([
    ['run k', 'SIGINT'],
    ['run k', 'SIGTERM'],
    ['run k', 'SIGQUIT'],
    ['elect k', 'SIGTERM'],
    ['schedule k --every 200ms', 'SIGINT'],
  ])(
    'with "%s", gets a forwarded %s, and the key is held until the step exits',
    async ([commandLine, signal], { expect, onTestFinished }) => {
      const { workspace, job } = startJob(onTestFinished, commandLine)
      const stepPid = await waitForStepPid(workspace)

      job.kill(signal)
      await waitUntil('the step has received the signal', () => workspace.lines('signals').includes(signal))
      expect((await workspace.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)

      releaseHolders(workspace)
      await job.exited
      expect(isProcessAlive(stepPid)).toBe(false)
    },
  )

  it.for([
    ['directly', 'timeout 600 sh step'],
    ['inside another step', `timeout 600 sh -c 'trap : TERM; timeout 600 sh step; echo finished'`],
  ])('gets SIGTERM while a script with a trap waits for it %s', async ([, stepCommand], { onTestFinished }) => {
    const { workspace, job } = startJob(onTestFinished, 'run k', `trap : TERM; ${stepCommand}; echo finished`)
    await waitForStepPid(workspace)

    job.kill('SIGTERM')
    await waitUntil('the step has received the signal', () => workspace.lines('signals').includes('SIGTERM'))
  })

  it.for(['run k', 'elect k', 'schedule k --every 200ms'])(
    'with "%s", is killed before a revoked lease is reported',
    async (commandLine, { expect, onTestFinished }) => {
      const { workspace, job } = startJob(onTestFinished, `${commandLine} ${SHORT_TTL.join(' ')}`)
      const stepPid = await waitForStepPid(workspace)

      await workspace.holdfast('revoke', 'k')
      // A second pid means that the next term or run has already started.
      await waitUntil(
        'the loss is reported',
        () => /was terminated|was interrupted/.test(job.stderr()) || workspace.lines('pids').length > 1,
      )

      expect(isProcessAlive(stepPid)).toBe(false)
    },
  )

  it('is killed before run exits after --timeout', async ({ expect, onTestFinished }) => {
    const { workspace, job } = startJob(onTestFinished, 'run k --timeout 1s --grace 100ms')

    expect((await job.exited).code).toBe(124)
    expect(workspace.lines('pids').map(Number).filter(isProcessAlive)).toEqual([])
  })

  it('gets SIGTERM if holdfast is killed', async ({ onTestFinished }) => {
    const { workspace, job } = startJob(onTestFinished, 'run k --ttl 1h --grace 10m')
    await waitForStepPid(workspace)

    job.kill('SIGKILL')
    await waitUntil('the step has received the signal', () => workspace.lines('signals').includes('SIGTERM'))
  })

  it('is killed if holdfast is frozen', async ({ onTestFinished }) => {
    const { workspace, job } = startJob(onTestFinished, `run k ${SHORT_TTL.join(' ')}`)
    const stepPid = await waitForStepPid(workspace)

    await freezeHolder(workspace, job.pid)
    await waitUntil('the step is killed', () => !isProcessAlive(stepPid))
  })

  it('is killed before run exits if the watchdog is killed', async ({ expect, onTestFinished }) => {
    // The line about background processes shows that holdfast knows the session.
    const { workspace, job } = startJob(onTestFinished, 'run k --grace 100ms', 'timeout 600 sh step & sleep 600 &')
    const stepPid = await waitForStepPid(workspace)
    await waitUntil('COMMAND has exited', () => job.stderr().includes('background processes'))

    process.kill(findWatchdogPid(workspace), 'SIGKILL')

    expect((await job.exited).code).toBe(70)
    expect(isProcessAlive(stepPid)).toBe(false)
  })

  it('is killed after a revoke if the watchdog is frozen', async ({ onTestFinished }) => {
    const { workspace, job } = startJob(
      onTestFinished,
      `run k ${SHORT_TTL.join(' ')}`,
      'timeout 600 sh step & sleep 600 &',
    )
    const stepPid = await waitForStepPid(workspace)
    await waitUntil('COMMAND has exited', () => job.stderr().includes('background processes'))

    process.kill(findWatchdogPid(workspace), 'SIGSTOP')
    await workspace.holdfast('revoke', 'k')
    await waitUntil('the step is killed', () => !isProcessAlive(stepPid))
  })

  it('is neither signalled nor awaited after SIGHUP, which often means a reload', async ({
    expect,
    onTestFinished,
  }) => {
    const { workspace, job } = startJob(onTestFinished, 'run k')
    const stepPid = await waitForStepPid(workspace)

    job.kill('SIGHUP')

    expect((await job.exited).code).toBe(129) // 128 + SIGHUP
    expect(isProcessAlive(stepPid)).toBe(true)
    expect(workspace.lines('signals')).toEqual([])
  })

  it('is neither signalled nor awaited if COMMAND exits by itself', async ({ expect, onTestFinished }) => {
    const { workspace, job } = startJob(
      onTestFinished,
      'run k',
      'timeout 600 sh step & while [ ! -s pids ]; do sleep 0.05; done',
    )

    expect((await job.exited).code).toBe(0)
    expect(isProcessAlive(await waitForStepPid(workspace))).toBe(true)
    expect(workspace.lines('signals')).toEqual([])
  })
})

describe.concurrent('a worker in its own process group', () => {
  requires('linux')

  /** On SIGTERM, it sends SIGHUP to its worker, and waits. Job control (`set -m`) gives the worker its own group. */
  const SUPERVISOR = 'trap "kill -HUP \\$!" TERM; set -m; sh step & until wait; do :; done'

  it.for([
    ['is COMMAND', SUPERVISOR],
    ['outlives its script', `bash -c '${SUPERVISOR}'; echo finished`],
    ['is a step under timeout', `timeout 600 bash -c '${SUPERVISOR}'; echo finished`],
  ])('is signalled only by its supervisor, which %s', async ([, script], { expect, onTestFinished }) => {
    const { workspace, job } = startJob(onTestFinished, 'run k', script)
    await waitForStepPid(workspace)

    job.kill('SIGTERM')
    await waitUntil('the worker has received a signal', () => workspace.lines('signals').length > 0)
    expect((await workspace.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)

    releaseHolders(workspace)
    await job.exited
    expect(new Set(workspace.lines('signals'))).toEqual(new Set(['SIGHUP']))
  })

  it("gets SIGTERM once if COMMAND leaves it behind, and the cleanup in COMMAND's trap gets no signal", async ({
    expect,
    onTestFinished,
  }) => {
    const script = `trap 'sh clean-up & exit' TERM; set -m; sh step & wait`
    const { workspace, job } = startJob(onTestFinished, 'run k', script)
    workspace.script('clean-up', `${WAIT_FOR_GO}; echo cleaned >> signals`)
    await waitForStepPid(workspace)

    job.kill('SIGTERM')
    await waitUntil('the worker has received a signal', () => workspace.lines('signals').length > 0)
    expect((await workspace.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)

    releaseHolders(workspace)
    await job.exited
    expect(workspace.lines('signals')).toEqual(['SIGTERM', 'cleaned'])
  })

  it('gets SIGTERM if holdfast is killed, and not the SIGINT that was still waiting to be forwarded', async ({
    expect,
    onTestFinished,
  }) => {
    const script = `trap 'echo x > asked' INT; set -m; sh step & until wait; do :; done`
    const { workspace, job } = startJob(onTestFinished, 'run k --ttl 1h --grace 10m', script)
    await waitForStepPid(workspace)

    // COMMAND traps SIGINT and keeps running, so the watchdog does not yet forward the signal to the worker.
    job.kill('SIGINT')
    await waitUntil('COMMAND has received the signal', () => workspace.read('asked') !== '')

    job.kill('SIGKILL')
    await waitUntil('the worker has received a signal', () => workspace.lines('signals').length > 0)
    expect((await workspace.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)

    releaseHolders(workspace)
    await waitForNoProcess(workspace)
    expect(workspace.lines('signals')).toEqual(['SIGTERM'])
  })
})
