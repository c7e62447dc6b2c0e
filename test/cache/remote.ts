// Calls the functions of a program that runs in another process, which can be frozen and killed.
import { type ChildProcess, fork } from 'node:child_process'
import { fastStartEnv } from '../runner/fast-start.js'
import { freeze } from '../servers/freezing.js'

type Functions = Record<string, (...args: never[]) => unknown>

interface Reply {
  readonly id: number
  readonly value?: unknown
  readonly error?: string
}

/** The id of the reply with which a program says that it is ready. */
const READY = 0

/** In the program: answers calls, and exits when the parent has gone. */
export function serve(functions: Functions): void {
  process.on('disconnect', () => process.exit())
  process.on('message', async ({ id, name, args }: { id: number; name: string; args: never[] }) => {
    try {
      process.send?.({ id, value: await functions[name]?.(...args) })
    } catch (error) {
      process.send?.({ id, error: String(error) })
    }
  })
  process.send?.({ id: READY })
}

export class RemoteProcess<Served extends Functions> {
  readonly #child: ChildProcess
  readonly #waiting = new Map<number, (reply: Reply) => void>()
  readonly #ready = this.#reply(READY)
  #lastId = READY

  /** `program` is a path from `bundled`. */
  constructor(program: string, args: readonly (string | number)[]) {
    this.#child = fork(program, args.map(String), { env: { ...process.env, ...fastStartEnv() }, execArgv: [] })
    this.#ready.catch(() => {}) // the first call reports it
    this.#child.on('message', (reply: Reply) => this.#waiting.get(reply.id)?.(reply))
    this.#child.on('exit', () => {
      for (const [id, settle] of this.#waiting) settle({ id, error: 'the process has ended' })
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
    return this.#reply(this.#lastId) as never
  }

  async whileFrozen(work: () => Promise<unknown>): Promise<void> {
    await freeze(this.#child)
    await work().finally(() => this.#child.kill('SIGCONT'))
  }

  kill(): void {
    this.#child.kill('SIGKILL')
  }

  #reply(id: number): Promise<unknown> {
    return new Promise((resolve, reject) => {
      this.#waiting.set(id, ({ value, error }) => (error === undefined ? resolve(value) : reject(new Error(error))))
    }).finally(() => {
      this.#waiting.delete(id)
      if (this.#waiting.size > 0) return
      // An idle program does not keep its parent alive.
      this.#child.channel?.unref()
      this.#child.unref()
    })
  }
}
