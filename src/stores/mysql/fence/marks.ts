// Marks tell a waiter which connections have a transaction at a resource, and with which token. A mark is a row that the
// transaction inserts into the fence's table and deletes again. No other session ever sees the row, but its key stays
// locked until the transaction ends. MySQL has no other sign that ends with a transaction and needs no privilege.
//
// A waiter can only test whether a key is locked. So a transaction marks each prefix of its token's digits, and the
// waiter tests the prefixes that a lower token can have. docs/internals/mysql-fence.md has an example.
import { createHash } from 'node:crypto'
import type { Blocker } from '../../../fence/wait-monitor.js'

/** Six digits hold a token of 53 bits. */
const DIGITS = 6
const BASE = 512

/** Whether any of the keys is locked. */
export type LockProbe = (keys: readonly Uint8Array[]) => Promise<boolean>

const prefixOf = (token: number, digits: number): number => Math.floor(token / BASE ** (DIGITS - digits))
const lengths = Array.from({ length: DIGITS }, (_, i) => i + 1)

export class ResourceMarks {
  readonly #resource: string
  #namespace: string | undefined

  constructor(resource: string) {
    this.#resource = resource
  }

  /**
   * The keys that a transaction locks. A test of a missing key locks the gap around it. The last two keys enclose all
   * keys that a waiter tests, so that those gaps never delay another resource.
   */
  markKeys(connection: number, token: number): Uint8Array[] {
    const prefixes = [0, ...lengths].map((digits) => this.#key(2, connection, digits, prefixOf(token, digits)))
    return [...prefixes, this.#key(1, connection), this.#key(3, connection)]
  }

  /** Two keys further out, for a waiter that cannot set its marks because another waiter has locked their gaps. */
  boundaryKeys(connection: number): Uint8Array[] {
    return [this.#key(0, connection), this.#key(4, connection)]
  }

  /** Returns those of the connections that have a mark. */
  async findMarkedConnections(isLocked: LockProbe, connections: readonly number[]): Promise<number[]> {
    if (connections.length === 0) return []
    const keys = () => connections.map((connection) => this.#key(2, connection))
    if (connections.length <= BASE && !(await isLocked(keys()))) return []
    if (connections.length === 1) return [...connections]
    const half = connections.length >> 1
    return [
      ...(await this.findMarkedConnections(isLocked, connections.slice(0, half))),
      ...(await this.findMarkedConnections(isLocked, connections.slice(half))),
    ]
  }

  /** Compares the token of a marked connection with `token`. */
  async compareToken(isLocked: LockProbe, connection: number, token: number): Promise<Blocker['token']> {
    if (await isLocked([this.#key(2, connection, DIGITS, token)])) return 'same'
    for (const digits of lengths) {
      const own = prefixOf(token, digits)
      const lower = Array.from({ length: own % BASE }, (_, i) => this.#key(2, connection, digits, own - 1 - i))
      if (lower.length > 0 && (await isLocked(lower))) return 'lower'
    }
    return 'higher'
  }

  #key(section: number, connection: number, digits = 0, prefix = 0): Uint8Array {
    // The byte FF never occurs in UTF-8, so no resource has such a key.
    this.#namespace ??= `ff${createHash('sha256').update(this.#resource).digest('hex').slice(0, 32)}`
    const hex = (value: number, width: number) => value.toString(16).padStart(width, '0')
    return Buffer.from(
      this.#namespace + hex(section, 2) + hex(connection, 14) + hex(digits, 2) + hex(prefix, 14),
      'hex',
    )
  }
}
