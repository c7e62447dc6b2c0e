// Two Redis lists, on a server without faults, to which holders append their tokens. The fenced register must always be
// in token order. The plain register has no fence, so it is in token order only if there was one holder at a time.
import type { Redis } from 'ioredis'
import { StaleTokenError } from '../../../../src/core/errors.js'
import type { Lease } from '../../../../src/locks/lease.js'
import { type RedisFence, redisFence } from '../../../../src/stores/redis/index.js'
import { findStaleWrites, type RegisterWrite } from '../../../faults/checkers.js'

const APPEND_SCRIPT = "return redis.call('RPUSH', KEYS[1], ARGV[1])"

export class Registers {
  readonly #client: Redis
  readonly #fence: RedisFence
  readonly #name: string

  /** `name` is the prefix of both lists, and the resource that the fence protects. */
  constructor(client: Redis, name: string) {
    this.#client = client
    this.#name = name
    // In some tests the tokens are older than this server, so a birth mark would reject them.
    this.#fence = redisFence(client, { birthMark: false })
  }

  /** Writes to both registers, and returns whether the fence accepted the write. */
  async write(lease: Lease): Promise<boolean> {
    await this.#client.rpush(`${this.#name}:plain`, this.#formatEntry(lease))
    return await this.writeLate(lease)
  }

  /**
   * Writes only to the fenced register, like a holder that was paused between its last check and the write. Returns
   * whether the fence accepted the write.
   */
  async writeLate(lease: Lease): Promise<boolean> {
    const append = { script: APPEND_SCRIPT, keys: [`${this.#name}:fenced`], args: [this.#formatEntry(lease)] }
    try {
      await this.#fence.run(lease.grant, append, { resource: this.#name })
      return true
    } catch (error) {
      if (error instanceof StaleTokenError) return false
      throw error
    }
  }

  /** Returns, for each register, the writes that followed a write with a higher token. */
  async readStaleWrites(): Promise<{ fenced: string[]; plain: string[] }> {
    const read = async (register: 'fenced' | 'plain') => {
      const entries = await this.#client.lrange(`${this.#name}:${register}`, 0, -1)
      return findStaleWrites(
        entries.map(
          (entry): RegisterWrite => ({ register, ...(JSON.parse(entry) as Omit<RegisterWrite, 'register'>) }),
        ),
        register,
      )
    }
    return { fenced: await read('fenced'), plain: await read('plain') }
  }

  #formatEntry({ token, grant }: Lease): string {
    return JSON.stringify({ token, holder: grant.claim })
  }
}
