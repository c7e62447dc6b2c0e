// The pace of background pruning: frequent while it finds unused keys, rare while it finds none.
import { describe, expect, it } from 'vitest'
import { Pruning, pruneAll } from '../../../src/stores/shared/pruning.js'

const KEYS_PER_PASS = 100

/** Counts operations, and records when each page was pruned and where it began. */
async function passesOf(forgottenBy: (pass: number) => number, steps: number, fails = false) {
  const passes: { step: number; after: number }[] = []
  let step = 0
  const pruning = new Pruning<number>({
    start: 0,
    keysPerPass: KEYS_PER_PASS,
    async pass(after) {
      passes.push({ step, after })
      if (fails) throw new Error('the server is gone')
      return { forgotten: forgottenBy(passes.length), last: after === 2 ? undefined : after + 1 }
    },
  })
  while (step < steps) {
    step++
    pruning.wrote()
    await Promise.resolve()
    await Promise.resolve()
  }
  return passes
}

describe('pruning', () => {
  it('checks one key for each operation while it finds unused keys, and starts over at the end', async () => {
    const passes = await passesOf(() => KEYS_PER_PASS / 10, 450)
    expect(passes).toEqual([100, 200, 300, 400].map((step, i) => ({ step, after: i % 3 })))
  })

  it('becomes up to sixteen times rarer while it finds no unused keys, and frequent again when it does', async () => {
    const passes = await passesOf((pass) => (pass === 7 ? KEYS_PER_PASS : 0), 8_000)
    expect(passes.map(({ step }) => step)).toEqual([
      100, 300, 700, 1_500, 3_100, 4_700, 6_300, 6_400, 6_600, 7_000, 7_800,
    ])
  })

  it('repeats a page that failed', async () => {
    expect(await passesOf(() => 0, 250, true)).toEqual([100, 200].map((step) => ({ step, after: 0 })))
  })

  it('pruneAll checks all keys in one call', async () => {
    const asked: string[] = []
    const pass = async (after: string) => {
      asked.push(after)
      return { forgotten: 2, last: after.length < 3 ? `${after}x` : undefined }
    }
    expect(await pruneAll({ start: '', pass })).toBe(8)
    expect(asked).toEqual(['', 'x', 'xx', 'xxx'])
  })
})
