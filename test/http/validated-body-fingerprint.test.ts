// A validator can convert fields of a request body to dates, URLs and other objects before the middleware sees it. The
// fingerprint of such a body must still tell a retry from a different request.
import { describe, expect, it } from 'vitest'
import { fingerprintOfRequest } from '../../src/http/request-fingerprint.js'

/** Like the classes of decimal libraries, it shows its value only through `toJSON`. */
class Decimal {
  readonly #digits: string
  constructor(digits: string) {
    this.#digits = digits
  }
  toJSON(): string {
    return this.#digits
  }
}

describe.each(['application/json', 'application/x-www-form-urlencoded', 'multipart/form-data'])('%s', (contentType) => {
  const fingerprint = (body: unknown) => fingerprintOfRequest({ method: 'POST', target: '/', contentType }, body)

  it.each([
    ['Date', (text: string) => new Date(text), '2030-01-01T00:00:00.000Z', '2030-01-02T00:00:00.000Z'],
    ['URL', (text: string) => new URL(text), 'https://shop.test/a', 'https://shop.test/b'],
    ['Decimal', (text: string) => new Decimal(text), '1.10', '1.11'],
    ['BigInt', BigInt, '9007199254740993', '9007199254740992'],
  ])(
    'a %s field has the same fingerprint as its string, and differs from another value',
    async (_, convert, text, otherText) => {
      const converted = await fingerprint({ items: [{ value: convert(text) }], note: undefined, count: 1 })

      expect(converted).toBe(await fingerprint({ count: 1, items: [{ value: text }] }))
      expect(converted).not.toBe(await fingerprint({ items: [{ value: convert(otherText) }], count: 1 }))
    },
  )

  it('a Set, whose content JSON would lose, is rejected with an error that names its path', async () => {
    await expect(fingerprint({ at: new Date(0), tags: [new Set(['a'])] })).rejects.toThrow(
      /value\.tags\[0\].*idempotency key/,
    )
  })
})

it('bodies with unusual values have the same fingerprints as in version 1.0.0', async () => {
  const head = { method: 'POST', target: '/', contentType: 'application/json' }
  const bodies = [{ b: 0.1 + 0.2, a: undefined }, { b: '\ud800', a: 1 }, { a: Infinity }, { a: { toJSON: () => 1 } }]

  expect(await Promise.all(bodies.map((body) => fingerprintOfRequest(head, body)))).toMatchInlineSnapshot(`
    [
      "h1-2304c52a0431abd1f76bca5655361d3f527e0964393fa176a25a4e09a536e2ef",
      "h1-362f52932bea9207586f98bbbdd3cd9427f0d72afa4081f2fd4a5b987d4b53dc",
      "h1-8e685c6402b8aac902caa75a7402587015315c7391ce8ba7491c13d4026a447d",
      "h1-1a68a29d5f97d00d8e21c2a876a2ba8608d7e5684abe9e78f50a190e9573f919",
    ]
  `)
})
