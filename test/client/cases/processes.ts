// Cases about whole processes: when they exit, and what SIGTERM and SIGKILL do to their leases.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import Database from 'libsql'
import { createLeases } from '../../../src/index.js'
import { sqliteStore } from '../../../src/stores/sqlite/index.js'
import { type ClientKind, type Program, startProgram } from '../programs/program.js'
import { check, fail } from './case.js'

export interface ProcessCase {
  readonly title: string
  /** The expected failure of the naive client. */
  readonly naive: RegExp
  run(kind: ClientKind): Promise<void>
}

const DAY_MS = 86_400_000

/** Longer than a test may take, so another process gets such a lease only by its release. */
const LONG_MS = 600_000

const LOSS_WARNINGS =
  /^(\(node:\d+\) \[HOLDFAST_(LEASE_LOST|STORE_FAILING|STORE_RECOVERED)\] .*|\(Use `node --trace-warnings .*)\n/gm

/** Checks that the program exits promptly and prints no error besides `expected`. Returns its output. */
async function quietly(program: Program, expected: RegExp | '' = ''): Promise<readonly string[]> {
  const { code, stderr, lines } = await program.exited
  check(code === 0 && stderr.replace(expected, '') === '', `it ended with ${code}, and said: ${stderr}`)
  return lines
}

/** Makes the test's own process wait for the lease. */
async function contend(path: string, run: (gotInMs: Promise<number>) => Promise<void>): Promise<void> {
  const leases = createLeases({ store: sqliteStore({ path, Database }) })
  const gotIn = leases.acquire('job', { waitMs: 40_000 }).then(async (lease) => {
    const atMs = Date.now()
    await lease.release()
    return atMs
  })
  gotIn.catch(() => {})
  try {
    await run(gotIn)
  } finally {
    await leases.close()
  }
}

async function inFolder(run: (path: string) => Promise<void>): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-cases-'))
  try {
    await run(join(folder, 'leases.db'))
  } finally {
    rmSync(folder, { recursive: true, force: true })
  }
}

/** Starts a worker that holds the lease and a client that waits for it, then signals the worker. */
async function shutDown(
  kind: ClientKind,
  how: 'idle' | 'slow' | 'never',
  ttlMs: number,
  signal: NodeJS.Signals,
  judge: (program: Program, gotIn: Promise<number>, signalledMs: number) => Promise<void>,
): Promise<void> {
  await inFolder(async (path) => {
    const program = startProgram(kind, 'worker', path, how, String(ttlMs))
    try {
      await program.waitForLine('working')
      await contend(path, async (gotIn) => {
        const signalledMs = Date.now()
        program.kill(signal)
        await judge(program, gotIn, signalledMs)
      })
    } finally {
      program.kill('SIGKILL')
      await program.exited
    }
  })
}

export const processCases: ProcessCase[] = [
  ...[40 * DAY_MS, 100 * DAY_MS, 2 ** 31].map(
    (ms): ProcessCase => ({
      title: `a ttl and a wait of ${ms} ms, in real time: no warning, no burst, nothing ends early`,
      naive: /TimeoutOverflowWarning/,
      async run(kind) {
        const lines = await quietly(startProgram(kind, 'long', String(ms)))
        check(lines.join() === 'held true, renewals 0', `it said: ${lines.join()}`)
      },
    }),
  ),
  ...(['store down', 'replies lost', 'key deleted', 'listener throws', 'listener rejects'] as const).map(
    (fault): ProcessCase => ({
      title: `a background failure (${fault}) aborts the signal and does not crash the process`,
      naive: /it ended with 1, and said: .*(down|the response was lost|the lock was lost|the listener failed)/s,
      async run(kind) {
        const lines = await quietly(startProgram(kind, 'outage', fault), LOSS_WARNINGS)
        check(lines.filter((line) => line === 'lost').length >= 1, 'the signal did not abort')
        check(lines.includes('again true') && lines.at(-1) === 'end', `it said: ${lines.join()}`)
      },
    }),
  ),
  {
    title: 'the event loop is blocked past the expiry: lost in the first turn after it, before a renewal is sent',
    naive: /still held after the block/,
    async run(kind) {
      const lines = await quietly(startProgram(kind, 'blocked'), LOSS_WARNINGS)
      check(lines.includes('next granted'), 'the store did not let the next one in')
      check(lines.includes('held false'), 'still held after the block')
      check(lines.includes('aborted true'), 'the signal was not set in the first turn')
      check(lines.includes('renewals after the block 0'), 'a renewal was sent after the block')
      check(lines.includes('error LEASE_LOST 42'), `the loss, or the value, did not reach the caller: ${lines.join()}`)
      check(lines.at(-1) === 'holder next', "the release touched the next one's lease")
    },
  },
  {
    title: 'acquire, release, close: no timer is left, and the process ends by itself',
    naive: /left 1 timers/,
    async run(kind) {
      const [said] = await quietly(startProgram(kind, 'ending', 'release'))
      check(said === 'timers 0', `left ${said?.split(' ')[1]} timers`)
    },
  },
  {
    title: '10,000 short leases with a ttl of an hour leave no timers',
    naive: /left 10000 timers/,
    async run(kind) {
      const lines = await quietly(startProgram(kind, 'ending', 'many'))
      const timers = Number(lines[0]?.split(' ')[1])
      check(timers <= 1, `left ${timers} timers`)
    },
  },
  {
    title: 'SIGTERM while work needs some time: the work ends under its lease before another process starts',
    naive: /overlapped with its work/,
    async run(kind) {
      await shutDown(kind, 'slow', LONG_MS, 'SIGTERM', async (program, gotIn) => {
        const [inMs, endedMs] = await Promise.all([gotIn, program.waitForLine('work ended')])
        check(inMs >= endedMs, `another got in ${endedMs - inMs} ms before the end: it overlapped with its work`)
        const { code, lines } = await program.exited
        check(code === 0 && lines.includes('closed'), `it ended with ${code}: ${lines.join()}`)
      })
    },
  },
  {
    title:
      'SIGTERM while work ignores the stop: close() names the key after the drain, and the lease is left to its ttl',
    naive: /was released under work that still runs/,
    async run(kind) {
      await shutDown(kind, 'never', 6_000, 'SIGTERM', async (program, gotIn, signalledMs) => {
        let inMs = Number.NaN
        gotIn.then(
          (atMs) => {
            inMs = atMs
          },
          () => {},
        )
        await Promise.race([program.waitForLine('not closed'), program.waitForLine('closed')])
        if (program.hasPrinted('closed')) fail('it was released under work that still runs')
        const refusedMs = await program.waitForLine('not closed: DRAIN_TIMEOUT job')
        check(refusedMs - signalledMs >= 900, 'the drain was cut short')
        check(Number.isNaN(inMs), 'another got in during the drain')
        // The process lives on, so the wait fails if the lease is still renewed.
        await gotIn
        check(inMs - refusedMs > 1_000, 'it was released')
        check(!program.hasPrinted('work ended'), 'the work was to go on')
      })
    },
  },
]

/** Cases that the naive client may pass too. */
export const holdfastOnlyProcessCases: Omit<ProcessCase, 'naive'>[] = [
  {
    title: 'a pending wait keeps the process alive until it has its answer',
    async run(kind) {
      const said = (await quietly(startProgram(kind, 'ending', 'wait'))).at(-1)
      check(said?.startsWith('token ') === true, 'it ended without an answer')
    },
  },
  {
    title: 'a forgotten lease keeps its process alive and is renewed',
    async run(kind) {
      const program = startProgram(kind, 'ending', 'forget')
      await program.waitForLine('holder held')
      program.kill('SIGKILL')
      await program.exited
    },
  },
  {
    title: 'after SIGTERM of an idle holder, another process gets the key without waiting for the ttl',
    async run(kind) {
      await shutDown(kind, 'idle', LONG_MS, 'SIGTERM', async (program, gotIn) => {
        await gotIn
        check((await program.exited).code === 0, 'it did not end well')
      })
    },
  },
  {
    title: 'SIGKILL: the lease is free after its ttl, not before',
    async run(kind) {
      await shutDown(kind, 'idle', 6_000, 'SIGKILL', async (_, gotIn, killedMs) => {
        const waitedMs = (await gotIn) - killedMs
        check(waitedMs >= 500, `another got in ${waitedMs} ms after the kill`)
        // Catches a lease that got the default ttl of 30 s.
        check(waitedMs < 25_000, `another got in only ${waitedMs} ms after the kill`)
      })
    },
  },
]
