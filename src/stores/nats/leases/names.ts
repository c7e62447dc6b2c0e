// Maps lease keys to bucket keys one-to-one, so different keys never collide. Letters, digits, `_`, `/` and `-` stay as
// they are. Every other byte of UTF-8 becomes `=` and two hexadecimal digits: `a:b` becomes `a=3Ab`. Dots are escaped
// too, because NATS uses them to separate the parts of a subject.

import { unescapeKey } from '../../shared/escaped-keys.js'

const SAFE_CHARACTER = /^[A-Za-z0-9_/-]$/
const encoder = new TextEncoder()

export function toBucketKey(key: string): string {
  let name = ''
  for (const character of key) {
    if (SAFE_CHARACTER.test(character)) name += character
    else for (const byte of encoder.encode(character)) name += `=${byte.toString(16).toUpperCase().padStart(2, '0')}`
  }
  return name
}

export function fromBucketKey(name: string): string | undefined {
  const key = unescapeKey(name, '=')
  return key !== undefined && toBucketKey(key) === name ? key : undefined
}
