// COMMAND's session can have further process groups: a script's step under `timeout`, or the workers of a supervisor.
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

const UNTIL_GO = 'while [ ! -e go ]; do sleep 0.05; done'

/** Starts holdfast with a script that has one step under `timeout`. The step records signals, and exits only at `releaseHolders`. */
function start(onTestFinished: OnTestFinished, words: string, script = 'timeout 600 sh step; echo finished') {
  const at = createWorkspace(onTestFinished)
  const traps = ['INT', 'TERM', 'QUIT', 'HUP'].map((name) => `trap 'echo SIG${name} >> got' ${name}`)
  at.script('step', `${traps.join('; ')}; echo $$ >> pids; ${UNTIL_GO}`)
  return { at, job: at.start(...words.split(' '), '--', 'bash', '-c', script) }
}

const stepOf = (at: Workspace): Promise<number> =>
  waitUntil('the step runs', () => Number(at.lines('pids')[0]) || false)

const watchdogOf = (at: Workspace): number =>
  at.processes().find(({ command }) => command.includes('watchdog'))?.pid ?? Number.NaN

describe.concurrent('a step under timeout', () => {
  requires('linux')

  it.for<[string, NodeJS.Signals]>([
    ['run k', 'SIGINT'],
    ['run k', 'SIGTERM'],
    ['run k', 'SIGQUIT'],
    ['elect k', 'SIGTERM'],
    ['schedule k --every 200ms', 'SIGINT'],
  ])('of %s gets %s, and the key is held until it exits', async ([words, signal], { expect, onTestFinished }) => {
    const { at, job } = start(onTestFinished, words)
    const step = await stepOf(at)
    job.kill(signal)
    await waitUntil('the step has the signal', () => at.lines('got').includes(signal))
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)
    releaseHolders(at)
    await job.exited
    expect(isProcessAlive(step)).toBe(false)
  })

  it.for([
    ['directly', 'timeout 600 sh step'],
    ['inside another step', `timeout 600 sh -c 'trap : TERM; timeout 600 sh step; echo finished'`],
  ])('gets SIGTERM while a script with a trap waits for it %s', async ([, line], { onTestFinished }) => {
    const { at, job } = start(onTestFinished, 'run k', `trap : TERM; ${line}; echo finished`)
    await stepOf(at)
    job.kill('SIGTERM')
    await waitUntil('the step has the signal', () => at.lines('got').includes('SIGTERM'))
  })

  it.for(['run k', 'elect k', 'schedule k --every 200ms'])(
    'of %s is killed before a revoked lease is reported',
    async (words, { expect, onTestFinished }) => {
      const { at, job } = start(onTestFinished, `${words} ${SHORT_TTL.join(' ')}`)
      const step = await stepOf(at)
      await at.holdfast('revoke', 'k')
      await waitUntil(
        'the loss is reported',
        () => /was terminated|was interrupted/.test(job.stderr()) || at.lines('pids').length > 1,
      )
      expect(isProcessAlive(step)).toBe(false)
    },
  )

  it('is killed before run exits after --timeout', async ({ expect, onTestFinished }) => {
    const { at, job } = start(onTestFinished, 'run k --timeout 1s --grace 100ms')
    expect((await job.exited).code).toBe(124)
    expect(at.lines('pids').map(Number).filter(isProcessAlive)).toEqual([])
  })

  it('gets SIGTERM if holdfast is killed', async ({ onTestFinished }) => {
    const { at, job } = start(onTestFinished, 'run k --ttl 1h --grace 10m')
    await stepOf(at)
    job.kill('SIGKILL')
    await waitUntil('the step has the signal', () => at.lines('got').includes('SIGTERM'))
  })

  it('is killed if holdfast is frozen', async ({ onTestFinished }) => {
    const { at, job } = start(onTestFinished, `run k ${SHORT_TTL.join(' ')}`)
    const step = await stepOf(at)
    await freezeHolder(at, job.pid)
    await waitUntil('the step is killed', () => !isProcessAlive(step))
  })

  it('is killed before run exits if the watchdog is killed', async ({ expect, onTestFinished }) => {
    // The line about background processes shows that holdfast knows the session.
    const { at, job } = start(onTestFinished, 'run k --grace 100ms', 'timeout 600 sh step & sleep 600 &')
    const step = await stepOf(at)
    await waitUntil('COMMAND has exited', () => job.stderr().includes('background processes'))
    process.kill(watchdogOf(at), 'SIGKILL')
    expect([(await job.exited).code, isProcessAlive(step)]).toEqual([70, false])
  })

  it('is killed after a revoke if the watchdog is frozen', async ({ onTestFinished }) => {
    const { at, job } = start(onTestFinished, `run k ${SHORT_TTL.join(' ')}`, 'timeout 600 sh step & sleep 600 &')
    const step = await stepOf(at)
    await waitUntil('COMMAND has exited', () => job.stderr().includes('background processes'))
    process.kill(watchdogOf(at), 'SIGSTOP')
    await at.holdfast('revoke', 'k')
    await waitUntil('the step is killed', () => !isProcessAlive(step))
  })

  it('is neither signalled nor awaited at SIGHUP', async ({ expect, onTestFinished }) => {
    const { at, job } = start(onTestFinished, 'run k')
    const step = await stepOf(at)
    job.kill('SIGHUP')
    expect([(await job.exited).code, isProcessAlive(step), at.lines('got')]).toEqual([129, true, []])
  })

  it('is neither signalled nor awaited if COMMAND exits by itself', async ({ expect, onTestFinished }) => {
    const { at, job } = start(onTestFinished, 'run k', 'timeout 600 sh step & while [ ! -s pids ]; do sleep 0.05; done')
    expect([(await job.exited).code, isProcessAlive(await stepOf(at)), at.lines('got')]).toEqual([0, true, []])
  })
})

describe.concurrent('a worker in its own process group', () => {
  requires('linux')

  /** At SIGTERM, it sends SIGHUP to its worker, and waits. Job control gives the worker its own group. */
  const SUPERVISOR = 'trap "kill -HUP \\$!" TERM; set -m; sh step & until wait; do :; done'

  it.for([
    ['is COMMAND', SUPERVISOR],
    ['outlives its script', `bash -c '${SUPERVISOR}'; echo finished`],
    ['is a step under timeout', `timeout 600 bash -c '${SUPERVISOR}'; echo finished`],
  ])('is signalled only by its supervisor, which %s', async ([, script], { expect, onTestFinished }) => {
    const { at, job } = start(onTestFinished, 'run k', script)
    await stepOf(at)
    job.kill('SIGTERM')
    await waitUntil('the worker has a signal', () => at.lines('got').length > 0)
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)
    releaseHolders(at)
    await job.exited
    expect(new Set(at.lines('got'))).toEqual(new Set(['SIGHUP']))
  })

  it('gets the signal once if COMMAND leaves it behind, and a clean-up gets none', async ({
    expect,
    onTestFinished,
  }) => {
    const script = `trap 'sh clean-up & exit' TERM; set -m; sh step & wait`
    const { at, job } = start(onTestFinished, 'run k', script)
    at.script('clean-up', `${UNTIL_GO}; echo cleaned >> got`)
    await stepOf(at)
    job.kill('SIGTERM')
    await waitUntil('the worker has a signal', () => at.lines('got').length > 0)
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)
    releaseHolders(at)
    await job.exited
    expect(at.lines('got')).toEqual(['SIGTERM', 'cleaned'])
  })

  it('gets SIGTERM directly if holdfast is killed, in place of a forwarded signal', async ({
    expect,
    onTestFinished,
  }) => {
    const script = `trap 'echo x > asked' INT; set -m; sh step & until wait; do :; done`
    const { at, job } = start(onTestFinished, 'run k --ttl 1h --grace 10m', script)
    await stepOf(at)
    job.kill('SIGINT')
    await waitUntil('COMMAND has the signal', () => at.read('asked') !== '')
    job.kill('SIGKILL')
    await waitUntil('the worker has a signal', () => at.lines('got').length > 0)
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)
    releaseHolders(at)
    await waitForNoProcess(at)
    expect(at.lines('got')).toEqual(['SIGTERM'])
  })
})
