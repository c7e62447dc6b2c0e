// A change log whose contents are an array that the test appends to.
import { vi } from 'vitest'
import type { ChangeSourceBackend, RowChange } from '../../../src/cache/follow/types.js'

export function createChangeSource(changes: RowChange[]) {
  const read = vi.fn(async (at: string) => ({ changes: changes.slice(+at), position: `${changes.length}`, ageMs: 0 }))
  const maintain = vi.fn(async () => {})
  const inspect = vi.fn(async () => ({ structure: '', partitions: '', isBlind: false }))
  const release = async () => {}
  const log = {
    id: 'log',
    end: async () => `${changes.length}`,
    read,
    rewind: async () => '0',
    maintain,
    inspect,
    release,
  }
  return { kind: 'change-source', open: async () => log, ...log } satisfies ChangeSourceBackend
}
