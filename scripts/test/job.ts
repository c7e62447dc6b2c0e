// Runs the commands of one step of `npm test`, and counts their results.
import { spawn } from 'node:child_process'
import { existsSync, mkdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../../test/runner/projects.js'
import type { Summary } from '../../test/runner/summary.js'
import { parseMissingRequirement } from '../../test/servers/programs.js'

interface CommandOptions {
  readonly cwd?: string
  readonly env?: NodeJS.ProcessEnv
}

export class Job {
  readonly summary: Summary = { passed: 0, failed: [], errors: [], unmet: [], seconds: {} }
  /** Everything that the step has printed. */
  output = ''
  readonly name: string
  readonly #isShown: boolean

  /** With `isShown`, output is printed immediately. Only one of the steps that run concurrently has it. */
  constructor(name: string, isShown: boolean) {
    this.name = name
    this.#isShown = isShown
  }

  print(text: string): void {
    this.output += text
    if (this.#isShown) process.stdout.write(text)
  }

  /** Runs a command without counting it, and returns whether it has succeeded. */
  run([command = '', ...args]: readonly string[], { cwd = ROOT, env }: CommandOptions = {}): Promise<boolean> {
    const child = spawn(command, args, { cwd, env: { ...process.env, ...env }, stdio: ['ignore', 'pipe', 'pipe'] })
    for (const stream of [child.stdout, child.stderr]) stream.setEncoding('utf8').on('data', (text) => this.print(text))
    child.on('error', (error) => this.print(`${error.message}\n`))
    return new Promise((resolve) => {
      child.on('close', (code) => resolve(code === 0))
      // A process that the command has left behind can keep the streams open.
      child.on('exit', (code) => setTimeout(() => resolve(code === 0), 2_000).unref())
    })
  }

  /** Runs a command, and counts it as one test. */
  async check(command: readonly string[], options?: CommandOptions): Promise<void> {
    const outputStart = this.output.length
    const hasPassed = await this.run(command, options)
    const missing = parseMissingRequirement(this.output.slice(outputStart))
    if (hasPassed) this.summary.passed++
    else if (missing !== undefined) this.summary.unmet.push({ file: `the step ${this.name}`, missing })
    else this.summary.failed.push(`the step ${this.name}`)
  }

  /** Runs the test runner with these options, and copies its counts into `summary`. */
  test(options: readonly string[], env?: NodeJS.ProcessEnv): Promise<void> {
    const reporters = ['--reporter=default', '--reporter=./test/runner/summary.ts']
    return this.collect(['npx', 'vitest', 'run', ...options, ...reporters], env)
  }

  /** Runs a command that writes its counts to the file in HOLDFAST_TEST_SUMMARY, and copies them into `summary`. */
  async collect(command: readonly string[], env?: NodeJS.ProcessEnv): Promise<void> {
    const summaryPath = join(ROOT, `.cache/summary-${this.name}.json`)
    mkdirSync(join(ROOT, '.cache'), { recursive: true })
    rmSync(summaryPath, { force: true })

    const hasPassed = await this.run(command, { env: { ...env, HOLDFAST_TEST_SUMMARY: summaryPath } })
    if (existsSync(summaryPath)) Object.assign(this.summary, JSON.parse(readFileSync(summaryPath, 'utf8')))

    // An unhandled error or a crash fails the run without failing a test.
    const { failed, unmet } = this.summary
    const isExplained = failed.length > 0 || (Boolean(process.env.CI) && unmet.length > 0)
    if (!hasPassed && !isExplained) failed.push(`the step ${this.name}`)
  }
}
