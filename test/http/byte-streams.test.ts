// `readBounded` collects the chunks of a streamed response, up to a size limit, without changing their content.
import { expect, it } from 'vitest'
import { readBounded } from '../../src/http/byte-streams.js'

async function readAsText(chunks: Iterable<string | Uint8Array>, bytesMax: number) {
  const { bytes, rest } = await readBounded(ReadableStream.from(chunks) as ReadableStream<Uint8Array>, bytesMax)
  return { text: new TextDecoder().decode(bytes), isWhole: rest === undefined }
}

it('a stream of strings is read as UTF-8, and its bytes count towards the limit', async () => {
  // Three characters, but five bytes.
  expect(await readAsText(['aa', '€'], 5)).toEqual({ text: 'aa€', isWhole: true })
  expect(await readAsText(['aa', '€'], 4)).toEqual({ text: 'aa€', isWhole: false })
})

it('if a stream reuses one buffer for all chunks, earlier chunks are not overwritten', async () => {
  function* reuseOneBuffer() {
    const buffer = Buffer.alloc(2)
    for (const letter of 'ab') yield buffer.fill(letter)
  }

  expect(await readAsText(reuseOneBuffer(), 4)).toEqual({ text: 'aabb', isWhole: true })
})
