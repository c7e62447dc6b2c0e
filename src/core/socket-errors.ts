// After a network error, the caller needs to know whether its request may have been applied. This file recognizes the
// socket, DNS and TLS errors after which the request cannot have reached its server.
import { causeChain } from './causes.js'

/**
 * Codes of a failed attempt to connect. An open connection can fail with these codes too, so `wasNeverSent` also checks
 * which system call failed.
 */
const CONNECT_FAILURE_CODE =
  /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|EHOSTUNREACH|ENETUNREACH|EADDRNOTAVAIL|ENOENT|UND_ERR_CONNECT_TIMEOUT)$/
const CONNECT_SYSCALLS: readonly unknown[] = [undefined, 'connect', 'getaddrinfo']

/** The server's certificate was rejected, which happens before any request is sent. */
const BAD_CERTIFICATE_CODE = /^(ERR_TLS_CERT_|CERT_|DEPTH_ZERO_|SELF_SIGNED_|UNABLE_TO_)/

export function wasNeverSent(error: unknown): boolean {
  return causeChain(error).some((cause) => {
    const { code, syscall, errors } = Object(cause) as { code?: unknown; syscall?: unknown; errors?: unknown }
    // Node tries each address of a host, and reports all their errors.
    if (Array.isArray(errors) && errors.length > 0) return errors.every(wasNeverSent)
    if (typeof code !== 'string') return false
    return BAD_CERTIFICATE_CODE.test(code) || (CONNECT_FAILURE_CODE.test(code) && CONNECT_SYSCALLS.includes(syscall))
  })
}
