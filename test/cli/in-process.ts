// Runs the CLI inside the test's process. This is faster, because a short command spends most of its time on starting
// Node and loading a database client.
import fs from 'node:fs'
import { createRequire, syncBuiltinESMExports } from 'node:module'
import { Writable } from 'node:stream'
import { vi } from 'vitest'
import { CLI_PATH, type ProcessResult, type Workspace } from './harness.js'

// With `import`, vitest would transform the built files.
const { holdfast }: typeof import('../../src/cli/program.js') = createRequire(CLI_PATH)('./program.js')

/**
 * Like `workspace.holdfast`, for a command that exits by itself and starts no program, such as `ls`, `doctor` or a
 * rejected `run`.
 *
 * It replaces this process's arguments, environment, directory and streams, so a concurrent test cannot use it. Nor can
 * a test that has the store's SQLite file open: two drivers in one process release each other's locks.
 */
export async function runCliInProcess(workspace: Workspace, ...args: string[]): Promise<ProcessResult> {
  if (process.argv[1] === CLI_PATH) throw new Error('another command is running in this process')

  const output = { stdout: '', stderr: '' }
  const captureStream = (name: keyof typeof output) => {
    const stream = new Writable({
      write(chunk, _, done) {
        output[name] += chunk
        done()
      },
    })
    return vi.spyOn(process, name, 'get').mockReturnValue(stream as never)
  }
  // `run`, `elect` and `schedule` replace the streams, and write to the descriptors.
  const captureWrite = (fd: number, bytes: Buffer, done: (error: null, count: number) => void) => {
    output[fd === 1 ? 'stdout' : 'stderr'] += bytes
    done(null, bytes.length)
  }
  const spies = [
    captureStream('stdout'),
    captureStream('stderr'),
    vi.spyOn(fs, 'write').mockImplementation(captureWrite as never),
    vi.spyOn(process, 'exit').mockReturnValue(undefined as never),
  ]
  syncBuiltinESMExports()

  const originalState = { argv: process.argv, env: { ...process.env }, folder: process.cwd() }
  const warningListeners = process.listeners('warning')
  try {
    setProcessState({ argv: [process.execPath, CLI_PATH, ...args], env: workspace.env, folder: workspace.folder })
    await holdfast()
    return { code: Number(process.exitCode ?? 0), signal: null, ...output }
  } finally {
    setProcessState(originalState)
    process.removeAllListeners('warning')
    for (const listener of warningListeners) process.on('warning', listener)
    for (const spy of spies) spy.mockRestore()
    syncBuiltinESMExports()
  }
}

function setProcessState({ argv, env, folder }: { argv: string[]; env: NodeJS.ProcessEnv; folder: string }): void {
  process.argv = argv
  process.exitCode = undefined
  process.chdir(folder)
  for (const name of Object.keys(process.env)) delete process.env[name]
  for (const [name, value] of Object.entries(env)) if (value !== undefined) process.env[name] = value
}
