// Calls the functions of a program that runs in another process, which can be frozen and killed.
import { type ChildProcess, fork } from 'node:child_process'
import { fastStartEnv } from '../runner/fast-start.js'
import { freeze } from '../servers/freezing.js'

type ServedFunctions = Record<string, (...args: never[]) => unknown>

interface Reply {
  readonly id: number
  readonly value?: unknown
  readonly error?: string
}

/** A program sends a reply with this id, without a call, as soon as it is ready. */
const READY_ID = 0

/** Call this in the child process. It responds to the calls of a `RemoteProcess`, and exits with its parent. */
export function serve(functions: ServedFunctions): void {
  process.on('disconnect', () => process.exit())
  process.on('message', async ({ id, name, args }: { id: number; name: string; args: never[] }) => {
    try {
      process.send?.({ id, value: await functions[name]?.(...args) })
    } catch (error) {
      process.send?.({ id, error: String(error) })
    }
  })
  process.send?.({ id: READY_ID })
}

export class RemoteProcess<Served extends ServedFunctions> {
  readonly #child: ChildProcess
  readonly #pendingCalls = new Map<number, (reply: Reply) => void>()
  readonly #ready = this.#waitForReply(READY_ID)
  #lastId = READY_ID

  /** `program` is a path from `bundleProgram`. */
  constructor(program: string, args: readonly (string | number)[]) {
    this.#child = fork(program, args.map(String), { env: { ...process.env, ...fastStartEnv() }, execArgv: [] })
    this.#ready.catch(() => {}) // the first call reports a failure to start

    this.#child.on('message', (reply: Reply) => this.#pendingCalls.get(reply.id)?.(reply))
    this.#child.on('exit', () => {
      for (const [id, settle] of this.#pendingCalls) settle({ id, error: 'the process has ended' })
    })
  }

  async call<Name extends keyof Served>(
    name: Name,
    ...args: Parameters<Served[Name]>
  ): Promise<Awaited<ReturnType<Served[Name]>>> {
    await this.#ready

    this.#child.channel?.ref()
    this.#child.ref()
    this.#child.send({ id: ++this.#lastId, name, args })
    return this.#waitForReply(this.#lastId) as never
  }

  /** Suspends the process until `work` has settled. */
  async whileFrozen(work: () => Promise<unknown>): Promise<void> {
    await freeze(this.#child)
    await work().finally(() => this.#child.kill('SIGCONT'))
  }

  kill(): void {
    this.#child.kill('SIGKILL')
  }

  #waitForReply(id: number): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#pendingCalls.set(id, ({ value, error }) =>
        error === undefined ? resolve(value) : reject(new Error(error)),
      )
    }).finally(() => {
      this.#pendingCalls.delete(id)
      if (this.#pendingCalls.size > 0) return

      // An idle program does not keep its parent alive.
      this.#child.channel?.unref()
      this.#child.unref()
    })
  }
}
