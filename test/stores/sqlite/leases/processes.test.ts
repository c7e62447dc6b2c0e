// Several real processes share one SQLite lease file. They create it concurrently, contend for a key, get killed and
// exit. Each process runs one of the jobs in worker.ts.
import { type ChildProcess, spawn } from 'node:child_process'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { sqliteStore } from '../../../../src/stores/sqlite/index.js'
import { bundleProgram } from '../../../bundle-program.js'
import { waitUntil } from '../../../servers/waiting.js'
import { expectClientsInstalled, loadDriver, NEWER_NODE_PATH } from '../drivers.js'
import { makeAcquireRequest } from '../harness.js'
import type { WorkerTask } from '../worker.js'

const program = await bundleProgram(new URL('../worker.ts', import.meta.url))

interface Worker {
  readonly child: ChildProcess
  /** The JSON lines that it has printed so far. */
  readonly output: unknown[]
  /** Its exit code, and what it wrote to stderr. */
  readonly exited: Promise<{ code: number | null; stderr: string }>
}

let folder: string
let path: string
const workers: Worker[] = []

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'holdfast-processes-'))
  path = join(folder, 'leases.db')
})

afterEach(() => {
  for (const { child } of workers.splice(0)) child.kill('SIGKILL')
  rmSync(folder, { recursive: true, force: true })
})

function startWorker(task: Partial<WorkerTask> & Pick<WorkerTask, 'job'>): Worker {
  const fullTask: WorkerTask = { driver: 'libsql', path, name: 'worker', rounds: 0, ...task }
  const node = fullTask.driver === 'node:sqlite' ? NEWER_NODE_PATH : process.execPath
  const child = spawn(node, ['--no-warnings', program, JSON.stringify(fullTask)], { stdio: 'pipe' })

  const output: unknown[] = []
  let partialLine = ''
  let stderr = ''
  child.stdout.on('data', (chunk) => {
    partialLine += chunk
    const lines = partialLine.split('\n')
    partialLine = lines.pop() ?? ''
    output.push(...lines.map((line) => JSON.parse(line)))
  })
  child.stderr.on('data', (chunk) => {
    stderr += chunk
  })

  const exited = new Promise<{ code: number | null; stderr: string }>((resolve) => {
    child.on('close', (code) => resolve({ code, stderr }))
  })
  const worker = { child, output, exited }
  workers.push(worker)
  return worker
}

const CLEAN_EXIT = { code: 0, stderr: '' }

describe('the SQLite store in several processes', () => {
  it('six processes that create the file concurrently all get their lease', async () => {
    // The order is left to the operating system. open-file-cases.ts forces the critical orders within one process.
    const processes = Array.from({ length: 6 }, (_, index) => startWorker({ job: 'open', name: `p${index}` }))

    expect(await Promise.all(processes.map(({ exited }) => exited))).toEqual(processes.map(() => CLEAN_EXIT))
    expect(processes.map(({ output }) => output)).toEqual(processes.map(() => ['granted']))
  })

  it('processes on three drivers hold a contended key one at a time, with rising tokens and no BUSY error', async () => {
    expectClientsInstalled()
    const drivers = ['libsql', 'libsql', 'better-sqlite3', 'better-sqlite3', 'node:sqlite', 'node:sqlite'] as const
    const processes = drivers.map((driver, index) =>
      startWorker({ job: 'contend', driver, name: `p${index}`, rounds: 60 }),
    )

    expect(await Promise.all(processes.map(({ exited }) => exited))).toEqual(processes.map(() => CLEAN_EXIT))
    const reports = processes.flatMap((worker) => worker.output) as { overlaps: number; tokens: number[] }[]
    expect(reports.map(({ overlaps }) => overlaps)).toEqual(processes.map(() => 0))

    // No token is granted twice, and the tokens of each process rise.
    const allTokens = reports.flatMap((report) => report.tokens)
    expect(new Set(allTokens).size).toBe(60 * drivers.length)
    for (const { tokens } of reports) expect(tokens).toEqual([...tokens].sort((a, b) => a - b))
  })

  it.each(['libsql', 'better-sqlite3', 'node:sqlite'] as const)(
    '%s: processes that are killed while writing leave the file intact and unlocked',
    async (driver) => {
      if (driver !== 'libsql') expectClientsInstalled()
      const Database = await loadDriver('libsql')
      const store = sqliteStore({ path, Database })

      // Each worker writes in a loop, and is killed at an arbitrary point once it has printed some progress.
      for (let round = 0; round < 4; round++) {
        const { child, output, exited } = startWorker({ job: 'write', driver, name: `p${round}` })
        await waitUntil('the program has printed three lines', () => output.length > 2)
        child.kill('SIGKILL')

        const answer = await store.acquire(makeAcquireRequest(`mine ${round}`, 'a'))
        expect(answer.is).toBe('granted')
        await exited
      }
      await store.close()

      const db = new Database(path)
      expect(Object.values(db.prepare('PRAGMA integrity_check').get() as object)[0]).toBe('ok')
      db.close()
    },
  )

  it('G9 a process that has used a store and a watch exits without closing the store', async () => {
    const { exited, output } = startWorker({ job: 'end' })

    expect(await exited).toEqual(CLEAN_EXIT)
    expect(output).toEqual(['done'])
  })

  it('a read-only file gives an error that says what to do', async () => {
    await sqliteStore({ path, Database: await loadDriver('libsql') }).close()
    chmodSync(path, 0o444)
    chmodSync(folder, 0o555)

    for (const driver of ['libsql', 'better-sqlite3'] as const) {
      const { exited, output } = startWorker({ job: 'unwritable', driver })
      await exited
      expect(output).toEqual([
        { outcome: 'none', message: expect.stringMatching(/leases\.db cannot be (written|opened)/) },
      ])
      expect(output).toMatchObject([{ message: expect.stringContaining('write the file and its directory') }])
    }

    chmodSync(folder, 0o755) // so that the folder can be removed
  })
})
