// A change log whose contents are an array that the test appends to. A position in the log is an index of that array.
import { vi } from 'vitest'
import type { ChangeBatch, ChangeSourceBackend, RowChange } from '../../../src/cache/follow/types.js'

/** The source also exposes the methods of its log, so that a test can inspect or replace their mocks. */
export function createChangeSource(changes: RowChange[]) {
  const log = {
    id: 'log',
    end: vi.fn(async () => `${changes.length}`),
    read: vi.fn(
      async (position: string): Promise<ChangeBatch | undefined> =>
        /^\d+$/.test(position)
          ? { changes: changes.slice(+position), position: `${changes.length}`, ageMs: 0 }
          : undefined,
    ),
    rewind: async () => '0',
    maintain: vi.fn(async () => {}),
    inspect: vi.fn(async () => ({ structure: '', partitions: '', isBlind: false })),
    release: async () => {},
  }
  return { kind: 'change-source', open: async () => log, ...log } satisfies ChangeSourceBackend
}
