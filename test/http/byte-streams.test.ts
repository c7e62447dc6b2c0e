// The chunks of a streamed response keep their content while the middleware collects them.
import { expect, it } from 'vitest'
import { readBounded } from '../../src/http/byte-streams.js'

async function read(chunks: Iterable<string | Uint8Array>, bytesMax: number) {
  const { bytes, rest } = await readBounded(ReadableStream.from(chunks) as ReadableStream<Uint8Array>, bytesMax)
  return { text: new TextDecoder().decode(bytes), isWhole: rest === undefined }
}

it('a stream of strings is read as UTF-8, and its bytes count towards the limit', async () => {
  expect(await read(['aa', '€'], 5)).toEqual({ text: 'aa€', isWhole: true })
  expect(await read(['aa', '€'], 4)).toEqual({ text: 'aa€', isWhole: false })
})

it('a stream that refills one buffer is read with each of its contents', async () => {
  function* refill() {
    const buffer = Buffer.alloc(2)
    for (const letter of 'ab') yield buffer.fill(letter)
  }
  expect(await read(refill(), 4)).toEqual({ text: 'aabb', isWhole: true })
})
