// Starts a test program, collects its output, and waits for it to exit.

import { spawn } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { fastStartEnv } from '../../runner/fast-start.js'

export type ClientKind = 'holdfast' | 'naive'

export interface Program {
  /** Resolves with the time at which the program printed a line with this start. Rejects if it exits first. */
  waitForLine(start: string): Promise<number>
  /** Whether it has said so by now. */
  hasPrinted(start: string): boolean
  kill(signal: NodeJS.Signals): void
  readonly exited: Promise<ProgramResult>
}

export interface ProgramResult {
  readonly code: number | null
  readonly stderr: string
  /** What it said, without the times. */
  readonly lines: readonly string[]
}

/** A single program takes no longer, even on a busy machine. */
const LONGEST_MS = 45_000

export const startProgram = (kind: ClientKind, name: string, ...args: string[]): Program =>
  startProgramWithTimeout(LONGEST_MS, kind, name, ...args)

/** Kills the program if it is still running after `limitMs`. */
export function startProgramWithTimeout(limitMs: number, kind: ClientKind, name: string, ...args: string[]): Program {
  const path = fileURLToPath(new URL(`./${name}.mjs`, import.meta.url))
  const loader = kind === 'naive' ? ['--import', 'tsx'] : []
  const env = { ...fastStartEnv(), PATH: process.env.PATH, HOME: process.env.HOME }
  const child = spawn(process.execPath, [...loader, path, kind, ...args], { env })
  const heard: { atMs: number; text: string }[] = []
  let stderr = ''
  let rest = ''
  let over = false
  const listeners: (() => void)[] = []
  const tell = () => {
    for (const listener of listeners.splice(0)) listener()
  }
  child.stdout.setEncoding('utf8').on('data', (chunk: string) => {
    const lines = (rest + chunk).split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) {
      const [atMs = '', ...words] = line.split(' ')
      heard.push({ atMs: Number(atMs), text: words.join(' ') })
    }
    tell()
  })
  child.stderr.setEncoding('utf8').on('data', (chunk: string) => {
    stderr += chunk
  })
  const limit = setTimeout(() => child.kill('SIGKILL'), limitMs)
  const ended = new Promise<ProgramResult>((resolve) => {
    child.once('close', (code) => {
      clearTimeout(limit)
      over = true
      tell()
      resolve({ code, stderr, lines: heard.map(({ text }) => text) })
    })
  })
  const find = (text: string) => heard.find((line) => line.text.startsWith(text))
  return {
    async waitForLine(text) {
      for (;;) {
        const line = find(text)
        if (line !== undefined) return line.atMs
        if (over)
          throw new Error(`it ended without saying "${text}": ${heard.map((one) => one.text).join(', ')} ${stderr}`)
        await new Promise<void>((resolve) => listeners.push(resolve))
      }
    },
    hasPrinted: (text) => find(text) !== undefined,
    kill: (signal) => void child.kill(signal),
    exited: ended,
  }
}
