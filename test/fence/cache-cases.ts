// The test of a cache inside `fence.transaction` that runs on each database.
import { AsyncResource } from 'node:async_hooks'
import { expect, it } from 'vitest'
import { openCache } from '../cache/helpers.js'

/** Runs a read as another request, which is in no transaction. */
export const inOtherRequest = AsyncResource.bind((read: () => Promise<unknown>) => read())

/** A row whose value is 'old'. */
export interface FencedRow {
  /** Reads the committed value. */
  load(): Promise<unknown>
  /** Calls `fence.transaction`. `write` sets the value to 'new' in that transaction. */
  transaction(work: (write: () => Promise<unknown>) => Promise<unknown>): Promise<unknown>
}

export function defineFencedCacheTest(createRow: () => Promise<FencedRow>): void {
  it('a row that is cached between an update inside fence.transaction and the commit is invalidated', async () => {
    const { load, transaction } = await createRow()
    const rows = openCache().namespace('rows', { load })

    await transaction(async (write) => {
      await rows.update(1, write)
      expect(await inOtherRequest(() => rows.get(1))).toBe('old')
    })

    expect(await rows.get(1)).toBe('new')
  })
}
