// The pace of background pruning: a small pass at the first write, then frequent while passes find expired rows.
import { describe, expect, it, vi } from 'vitest'
import { systemClock } from '../../../src/core/clock.js'
import { type Pass, Pruning, pruneAll } from '../../../src/stores/shared/pruning.js'

const ROWS_PER_PASS = 1_000

const pruningWith = (pass: (limit: number) => Promise<Pass<number>>) =>
  new Pruning({ start: 0, rowsPerPass: ROWS_PER_PASS, pass }, { clock: systemClock, name: 'the test' })

/** Counts writes, and records after which write each pass began. */
async function passesOf(forgottenBy: (pass: number) => number, writes: number) {
  const passes: { write: number; limit: number }[] = []
  let write = 0
  const pruning = pruningWith(async (limit) => {
    passes.push({ write, limit })
    return { forgotten: forgottenBy(passes.length), last: undefined }
  })
  while (write < writes) {
    write++
    pruning.countWrite()
    await Promise.resolve()
  }
  return passes
}

describe('pruning', () => {
  it('runs a small pass at the first write, then examines one row for each write while it finds expired rows', async () => {
    expect(await passesOf(() => ROWS_PER_PASS / 10, 2_500)).toEqual([
      { write: 1, limit: 100 },
      { write: 1_001, limit: 1_000 },
      { write: 2_001, limit: 1_000 },
    ])
  })

  it('becomes up to sixteen times rarer while it finds no expired rows, and frequent again when it does', async () => {
    const passes = await passesOf((pass) => (pass === 7 ? ROWS_PER_PASS : 0), 80_000)
    expect(passes.map(({ write }) => (write - 1) / ROWS_PER_PASS)).toEqual([0, 2, 6, 14, 30, 46, 62, 63, 65, 69, 77])
  })

  it('goes on after passes that failed, and warns at the third in a row', async () => {
    const warned = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
    const fail = () => {
      throw new Error('no right to delete')
    }
    expect(await passesOf(fail, 1_500)).toHaveLength(2)
    expect(warned).not.toHaveBeenCalled()
    expect(await passesOf(fail, 2_500)).toHaveLength(3)
    expect(warned.mock.calls).toMatchObject([[/no right to delete/, { code: 'HOLDFAST_PRUNING_FAILED' }]])
    warned.mockRestore()
  })

  it('runs one pass at a time, and close waits for that pass and starts no other', async () => {
    const finishes: (() => void)[] = []
    const pruning = pruningWith(
      () => new Promise((resolve) => finishes.push(() => resolve({ forgotten: 100, last: undefined }))),
    )
    for (let write = 0; write < 5_000; write++) pruning.countWrite()
    const events: string[] = []
    const closing = pruning.close().then(() => events.push('closed'))
    await new Promise(setImmediate)
    events.push('finished')
    finishes[0]?.()
    await closing
    for (let write = 0; write < 5_000; write++) pruning.countWrite()
    expect([finishes.length, events]).toEqual([1, ['finished', 'closed']])
  })

  it('closes although a pass never ends', async () => {
    const pruning = pruningWith(() => new Promise(() => {}))
    pruning.countWrite()
    await expect(pruning.close()).resolves.toBeUndefined()
  })

  it('pruneAll examines all rows in one call', async () => {
    const asked: unknown[] = []
    const pass = async (_limit: number, after = '?') => {
      asked.push(after)
      return { forgotten: 2, last: after.length < 3 ? `${after}x` : undefined }
    }
    expect(await pruneAll({ start: '', rowsPerPass: 2, pass })).toBe(8)
    expect(asked).toEqual(['', 'x', 'xx', 'xxx'])
  })
})
