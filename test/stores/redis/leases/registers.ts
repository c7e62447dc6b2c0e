// Two registers on a server without faults, in which holders write their tokens: one behind a fence, one without. The
// fenced register must always be in the order of the tokens. The plain register is in that order only when there was
// one holder at a time.
import type { Redis } from 'ioredis'
import type { Lease } from '../../../../src/client/lease.js'
import { StaleTokenError } from '../../../../src/core/errors.js'
import { type RedisFence, redisFence } from '../../../../src/stores/redis/index.js'
import { findStaleWrites, type RegisterWrite } from '../../../faults/checkers.js'

const APPEND = "return redis.call('RPUSH', KEYS[1], ARGV[1])"

export class Registers {
  readonly #client: Redis
  readonly #fence: RedisFence
  readonly #name: string

  /** Registers by this name, on the server of `client`. */
  constructor(client: Redis, name: string) {
    this.#client = client
    this.#name = name
    this.#fence = redisFence(client, { birthMark: false }) // the tokens are older than this server in some tests
  }

  /** Writes to both registers. Gives whether the fence admitted the write. */
  async write(lease: Lease): Promise<boolean> {
    await this.#client.rpush(`${this.#name}:plain`, this.#line(lease))
    return await this.writeLate(lease)
  }

  /**
   * Writes behind the fence, as a holder does that was paused between its last check and the write. Gives whether it
   * was admitted.
   */
  async writeLate(lease: Lease): Promise<boolean> {
    const work = { script: APPEND, keys: [`${this.#name}:fenced`], args: [this.#line(lease)] }
    try {
      await this.#fence.run(lease.grant, work, { resource: this.#name })
      return true
    } catch (error) {
      if (error instanceof StaleTokenError) return false
      throw error
    }
  }

  /** The writes that came after one with a bigger token, in each register. */
  async readStaleWrites(): Promise<{ fenced: string[]; plain: string[] }> {
    const read = async (register: 'fenced' | 'plain') => {
      const lines = await this.#client.lrange(`${this.#name}:${register}`, 0, -1)
      return findStaleWrites(
        lines.map((line): RegisterWrite => ({ register, ...(JSON.parse(line) as Omit<RegisterWrite, 'register'>) })),
        register,
      )
    }
    return { fenced: await read('fenced'), plain: await read('plain') }
  }

  #line({ token, grant }: Lease): string {
    return JSON.stringify({ token, holder: grant.claim })
  }
}
