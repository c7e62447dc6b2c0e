// Computes SHA-256 (FIPS 180-4) with Node's module where it exists, otherwise in plain JavaScript. Web Crypto cannot be
// used: it is asynchronous, and `fingerprintOf` is synchronous.

interface Hash {
  update(data: string | Uint8Array): Hash
  digest(encoding: 'hex'): string
}

/** Node's modules are loaded on demand, so that this file runs on any platform. */
const { process } = globalThis as {
  process?: {
    getBuiltinModule?(id: 'node:crypto'): { createHash(name: string): Hash } | undefined
    getBuiltinModule?(id: 'node:fs'): { createReadStream(path: string): AsyncIterable<Uint8Array> } | undefined
  }
}

export function sha256(data: string | Uint8Array): string {
  const nodeCrypto = process?.getBuiltinModule?.('node:crypto')
  return nodeCrypto === undefined ? portableSha256(data) : nodeCrypto.createHash('sha256').update(data).digest('hex')
}

/** Returns undefined if the file is missing, or the platform is not Node. */
export async function sha256OfFile(path: string): Promise<string | undefined> {
  const hash = process?.getBuiltinModule?.('node:crypto')?.createHash('sha256')
  const chunks = process?.getBuiltinModule?.('node:fs')?.createReadStream(path)
  if (hash === undefined || chunks === undefined) return undefined

  try {
    for await (const chunk of chunks) hash.update(chunk)
  } catch (error) {
    if ((error as { code?: string }).code === 'ENOENT') return undefined
    throw error
  }
  return hash.digest('hex')
}

const firstPrimes = (count: number): number[] => {
  const primesSoFar: number[] = []
  for (let n = 2; primesSoFar.length < count; n++)
    if (primesSoFar.every((prime) => n % prime !== 0)) primesSoFar.push(n)
  return primesSoFar
}

/** The first 32 bits of the fractional part. */
const fractionBits = (value: number) => Math.floor((value - Math.floor(value)) * 2 ** 32)

// The standard's constants K (section 4.2.2) and H (section 5.3.3).
const ROUND_CONSTANTS = Uint32Array.from(firstPrimes(64), (prime) => fractionBits(Math.cbrt(prime)))
const INITIAL_HASH = Uint32Array.from(firstPrimes(8), (prime) => fractionBits(Math.sqrt(prime)))
const encoder = new TextEncoder()

export function portableSha256(data: string | Uint8Array): string {
  const bytes = typeof data === 'string' ? encoder.encode(data) : data

  // Pad to a multiple of 64 bytes: the data, 0x80, zeros, and the length in bits as a 64-bit integer. The 72 is those
  // 1 + 8 extra bytes, plus 63 to round up.
  const padded = new Uint8Array(((bytes.length + 72) >> 6) << 6)
  padded.set(bytes)
  padded[bytes.length] = 0x80
  const view = new DataView(padded.buffer)
  view.setUint32(padded.length - 8, Math.floor(bytes.length / 2 ** 29))
  view.setUint32(padded.length - 4, (bytes.length << 3) >>> 0)

  const state = INITIAL_HASH.slice()
  const messageSchedule = new Uint32Array(64)
  for (let offset = 0; offset < padded.length; offset += 64) compressBlock(state, messageSchedule, view, offset)
  return Array.from(state, (word) => word.toString(16).padStart(8, '0')).join('')
}

const rotateRight = (word: number, bits: number) => (word >>> bits) | (word << (32 - bits))

/** The one-letter names follow section 6.2.2 of the standard. */
function compressBlock(state: Uint32Array, w: Uint32Array, view: DataView, offset: number): void {
  for (let i = 0; i < 16; i++) w[i] = view.getUint32(offset + 4 * i)
  for (let i = 16; i < 64; i++) {
    const [a, b] = [w[i - 15] as number, w[i - 2] as number]
    const s0 = rotateRight(a, 7) ^ rotateRight(a, 18) ^ (a >>> 3)
    const s1 = rotateRight(b, 17) ^ rotateRight(b, 19) ^ (b >>> 10)
    w[i] = (w[i - 16] as number) + s0 + (w[i - 7] as number) + s1
  }

  let [a, b, c, d, e, f, g, h] = state as unknown as [number, number, number, number, number, number, number, number]
  for (let i = 0; i < 64; i++) {
    const s1 = rotateRight(e, 6) ^ rotateRight(e, 11) ^ rotateRight(e, 25)
    const t1 = (h + s1 + ((e & f) ^ (~e & g)) + (ROUND_CONSTANTS[i] as number) + (w[i] as number)) | 0
    const s0 = rotateRight(a, 2) ^ rotateRight(a, 13) ^ rotateRight(a, 22)
    const t2 = (s0 + ((a & b) ^ (a & c) ^ (b & c))) | 0
    h = g
    g = f
    f = e
    e = (d + t1) | 0
    d = c
    c = b
    b = a
    a = (t1 + t2) | 0
  }

  for (const [i, word] of [a, b, c, d, e, f, g, h].entries()) state[i] = (state[i] as number) + word
}
