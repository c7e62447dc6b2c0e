// @module-tag unit
// How a failed write to the API server becomes a StoreError: its outcome after a socket error, and its message.
import { expect, it } from 'vitest'
import { toStoreError } from '../../../../src/stores/kubernetes/driver/failure.js'

const createNodeError = (syscall: string, code: string) =>
  Object.assign(new Error(`${syscall} ${code}`), { code, syscall })
/** @kubernetes/client-node drops the `syscall` field, so only the message names the system call. */
const createOfficialClientError = (syscall: string, code: string) =>
  Object.assign(new Error(`request to https://127.0.0.1/ failed, reason: ${syscall} ${code}`), { code })

it.each([
  ['connect', 'ECONNREFUSED', 'none'],
  ['connect', 'EHOSTUNREACH', 'none'],
  ['getaddrinfo', 'ENOTFOUND', 'none'],
  ['read', 'EHOSTUNREACH', 'unknown'],
  ['write', 'ENETUNREACH', 'unknown'],
  ['read', 'ECONNRESET', 'unknown'],
])('a write to Kubernetes that fails with %s %s has the outcome %s', (syscall, code, outcome) => {
  for (const error of [createNodeError(syscall, code), createOfficialClientError(syscall, code)])
    expect(toStoreError(error, { verb: 'update', namespace: 'jobs', name: 'k' })).toMatchObject({ outcome })
})

it.each([
  [
    409,
    '{"reason":"Conflict","message":"modified"}',
    'another client changed it concurrently: try again (409 Conflict: modified)',
  ],
  [
    502,
    'Bad Gateway'.padEnd(600, '.'),
    `the API server failed: check its log (502: ${'Bad Gateway'.padEnd(500, '.')})`,
  ],
])(
  'the error for status %i gives the reason, and at most 500 characters of a body that is not JSON',
  (code, body, expectedText) => {
    expect(toStoreError({ code, body }, { verb: 'update', namespace: 'jobs', name: 'k' }).message).toContain(
      expectedText,
    )
  },
)
