// A transaction that is blocked at the fence (a waiter) may terminate only a blocker with a lower fencing token. So a
// transaction of `admit` announces its connection and token with marks. A mark is a row that it inserts into the
// fence's table and deletes again. No other session sees the row, but its key stays locked until the transaction ends.
// MySQL has no other sign that ends with a transaction and needs no privilege.
//
// A waiter can only test whether a key is locked. So a transaction marks each prefix of its token's digits, and the
// waiter tests the prefixes that a lower token can have. In decimal, token 418 would mark 4, 41 and 418. A waiter with
// 423 would test 0 to 3, then 40 and 41, and so find a lower token.
//
// A key is `FF, hash of the resource, section, connection, number of digits, prefix`.
import { createHash } from 'node:crypto'
import type { Blocker } from '../../../fence/wait-monitor.js'

/** Six digits hold a token of 53 bits. */
const DIGITS = 6
const BASE = 512

/** In the order of their keys: two pairs of boundaries enclose the marks. */
const SECTION = { outerStart: 0, innerStart: 1, marks: 2, innerEnd: 3, outerEnd: 4 } as const

export type LockProbe = (keys: readonly Uint8Array[]) => Promise<boolean>

const tokenPrefix = (token: number, digits: number): number => Math.floor(token / BASE ** (DIGITS - digits))
const PREFIX_LENGTHS = Array.from({ length: DIGITS }, (_, i) => i + 1)

export class ResourceMarks {
  readonly #resource: string
  #namespaceHex: string | undefined

  constructor(resource: string) {
    this.#resource = resource
  }

  /**
   * The keys that a transaction locks. A test of a missing key locks the gap around it. The last two keys enclose all
   * keys that a waiter tests, so that those gaps never delay another resource.
   */
  markKeys(connection: number, token: number): Uint8Array[] {
    const prefixKeys = [0, ...PREFIX_LENGTHS].map((digits) =>
      this.#buildKey(SECTION.marks, connection, digits, tokenPrefix(token, digits)),
    )
    return [...prefixKeys, this.#buildKey(SECTION.innerStart, connection), this.#buildKey(SECTION.innerEnd, connection)]
  }

  /** The outer boundaries, for a waiter that cannot set its marks because another waiter has locked their gaps. */
  boundaryKeys(connection: number): Uint8Array[] {
    return [this.#buildKey(SECTION.outerStart, connection), this.#buildKey(SECTION.outerEnd, connection)]
  }

  /** Returns those of the connections that have a mark, by bisection. One probe tests at most `BASE` keys. */
  async findMarkedConnections(isAnyLocked: LockProbe, connections: readonly number[]): Promise<number[]> {
    if (connections.length === 0) return []
    const emptyPrefixKeys = () => connections.map((connection) => this.#buildKey(SECTION.marks, connection))
    if (connections.length <= BASE && !(await isAnyLocked(emptyPrefixKeys()))) return []
    if (connections.length === 1) return [...connections]

    const half = connections.length >> 1
    return [
      ...(await this.findMarkedConnections(isAnyLocked, connections.slice(0, half))),
      ...(await this.findMarkedConnections(isAnyLocked, connections.slice(half))),
    ]
  }

  async compareToken(isAnyLocked: LockProbe, connection: number, token: number): Promise<Blocker['token']> {
    if (await isAnyLocked([this.#buildKey(SECTION.marks, connection, DIGITS, token)])) return 'same'

    for (const digits of PREFIX_LENGTHS) {
      const ownPrefix = tokenPrefix(token, digits)
      const lastDigit = ownPrefix % BASE
      const lowerPrefixKeys = Array.from({ length: lastDigit }, (_, i) =>
        this.#buildKey(SECTION.marks, connection, digits, ownPrefix - 1 - i),
      )
      if (lowerPrefixKeys.length > 0 && (await isAnyLocked(lowerPrefixKeys))) return 'lower'
    }
    return 'higher'
  }

  #buildKey(section: number, connection: number, digits = 0, prefix = 0): Uint8Array {
    // The byte FF never occurs in UTF-8, so no resource has such a key.
    this.#namespaceHex ??= `ff${createHash('sha256').update(this.#resource).digest('hex').slice(0, 32)}`
    const hex = (value: number, width: number) => value.toString(16).padStart(width, '0')
    return Buffer.from(
      this.#namespaceHex + hex(section, 2) + hex(connection, 14) + hex(digits, 2) + hex(prefix, 14),
      'hex',
    )
  }
}
