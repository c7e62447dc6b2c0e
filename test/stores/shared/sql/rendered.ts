// Collects the statements that an SQL store sends, for the files in `rendered/`.
import type { LeaseStore } from '../../../../src/protocol/contract.js'

const LEASE = { key: 'report', claim: 'first', holder: 'worker', token: 1, ttlMs: 1_000 }

/**
 * Calls each operation, and returns its name followed by the statements that the store's driver has added to `sent`.
 * There is no server, so an operation may fail after it has sent its statement.
 */
export async function renderStatements(
  store: LeaseStore & { prune(): Promise<number> },
  sent: string[],
): Promise<string> {
  const operations: Record<string, () => Promise<unknown> | undefined> = {
    acquire: () => store.acquire(LEASE),
    renew: () => store.renew([LEASE]),
    'final renewal': () => store.renew([{ ...LEASE, last: true }]),
    release: () => store.release(LEASE),
    withdraw: () => store.withdraw(LEASE.key, LEASE.claim),
    revoke: () => store.revoke?.(LEASE.key),
    inspect: () => store.inspect(LEASE.key),
    list: () => store.list?.({ prefix: 'report' })[Symbol.asyncIterator]().next(),
    prune: () => store.prune(),
  }

  const sections: string[] = []
  for (const [name, run] of Object.entries(operations)) {
    await run()?.catch(() => {})
    sections.push(`-- ${name}\n${joinStatements(sent.splice(0))}`)
  }

  await store.close?.()
  return sections.join('\n')
}

export const joinStatements = (statements: readonly string[]): string =>
  statements.map((text) => `${text};\n`).join('\n')
