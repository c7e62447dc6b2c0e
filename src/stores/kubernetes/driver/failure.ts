// Turns a failed API request into a StoreError that says whether it may have been applied, and what to do.

import { messageOf } from '../../../core/causes.js'
import { StoreError } from '../../../core/errors.js'
import { appendScript } from '../../../core/log-text.js'
import { wasNeverSent } from '../../../core/socket-errors.js'
import { kubernetesRole } from '../leases/role.js'

/** A request to the API server. `verb` is the name that RBAC rules use. */
export interface ApiRequest {
  readonly verb: 'get' | 'create' | 'update' | 'list' | 'watch'
  readonly namespace: string
  readonly name?: string
}

const PERMANENT_STATUSES = new Set([400, 401, 403, 404, 413, 422])

/** The HTTP status (`code`) of an error response, and the fields of the Kubernetes `Status` object in its body. */
interface ErrorResponse {
  readonly code: number
  readonly reason: string
  readonly message: string
  readonly causes: readonly string[]
  /** The kind of resource that the error is about, such as `namespaces`. */
  readonly kind: string
  readonly retryAfterMs: number | undefined
}

/**
 * Matches a refusal by a quota or an admission rule. Such a refusal often has status 403, like a missing permission, so
 * only the message tells them apart.
 */
const QUOTA_OR_ADMISSION_RULE = /exceeded quota|admission (webhook|policy)|ValidatingAdmissionPolicy/i

/**
 * After a quota is added to a namespace, Kubernetes must first count the existing objects. Until then, the API server
 * refuses to create a Lease and sends this message.
 */
const UNCOUNTED_QUOTA = /status unknown for quota/

/**
 * Matches a socket error on an open connection, such as "read EHOSTUNREACH". The request may then have been sent.
 * `wasNeverSent` normally recognizes this case by the error's `syscall` field, but @kubernetes/client-node drops that
 * field. Only the message still names the system call.
 */
const BROKEN_CONNECTION = /\b(read|write) E[A-Z]+\b/

/** The status is in `code`, or in `statusCode` for a watch. */
function parseErrorResponse(error: unknown): ErrorResponse | undefined {
  if (typeof error !== 'object' || error === null) return undefined
  const { statusCode, body, headers, ...rest } = error as Partial<Record<'code' | 'statusCode' | 'body', unknown>> & {
    headers?: Record<string, unknown>
  }
  const code = rest.code ?? statusCode
  if (typeof code !== 'number' || code < 300) return undefined

  let statusObject: unknown = body
  if (typeof body === 'string') {
    try {
      statusObject = JSON.parse(body)
    } catch {
      statusObject = { message: body.slice(0, 500) }
    }
  }

  const { reason, message, details } = (statusObject ?? {}) as {
    reason?: string
    message?: string
    details?: { kind?: string; retryAfterSeconds?: number; causes?: { reason?: string }[] }
  }
  const retryAfterSeconds = Number(headers?.['retry-after'] ?? details?.retryAfterSeconds ?? Number.NaN)
  return {
    code,
    reason: reason ?? '',
    message: message ?? (error instanceof Error && body === undefined ? error.message : ''),
    causes: (details?.causes ?? []).map((cause) => cause.reason ?? ''),
    kind: details?.kind ?? '',
    retryAfterMs: Number.isFinite(retryAfterSeconds) && retryAfterSeconds >= 0 ? retryAfterSeconds * 1_000 : undefined,
  }
}

/** Whether another client has written, created or deleted the Lease since it was read. */
export const isConflict = (error: unknown): boolean => parseErrorResponse(error)?.code === 409

/**
 * Whether the server refused the credentials or denied a permission. This can be temporary, because a server that has
 * just started refuses every account. Returns false for a 403 that is caused by an exceeded quota, an admission rule or
 * a namespace that is being deleted.
 */
export function isAuthFailure(error: unknown): boolean {
  const { code = 0, message = '', causes = [] } = parseErrorResponse(error) ?? {}
  return (
    code === 401 || (code === 403 && !QUOTA_OR_ADMISSION_RULE.test(message) && !causes.includes('NamespaceTerminating'))
  )
}

export const isForbidden = (error: unknown): boolean => parseErrorResponse(error)?.code === 403

export const isNotFound = (error: unknown): boolean => parseErrorResponse(error)?.code === 404

/** Returns the delay that a 429 asks for, or undefined for other errors. A 429 means that nothing was applied. */
export const parseRetryAfterMs = (error: unknown): number | undefined => {
  const response = parseErrorResponse(error)
  return response?.code === 429 ? (response.retryAfterMs ?? 1_000) : undefined
}

export function toStoreError(error: unknown, request: ApiRequest, isTemporary = false): StoreError {
  if (error instanceof StoreError) return error

  const { verb, namespace, name } = request
  const operation = `${verb} of ${name === undefined ? 'leases' : `lease "${name}"`} in namespace "${namespace}"`
  const isWrite = verb === 'create' || verb === 'update'
  const response = parseErrorResponse(error)

  // Without a response, a write may have been applied, unless it provably never left this process.
  if (response === undefined) {
    const detail = messageOf(error)
    if (!isWrite)
      return new StoreError(`${operation} got no response (${detail}): check the API server and the network`, {
        outcome: 'none',
        cause: error,
      })
    return wasNeverSent(error) && !BROKEN_CONNECTION.test(detail)
      ? new StoreError(
          `${operation}: the API server cannot be reached (${detail}); check its address and the network`,
          { outcome: 'none', cause: error },
        )
      : new StoreError(
          `${operation} got no response; whether it was applied is unknown (${detail}). Check the API server and the network`,
          {
            outcome: 'unknown',
            cause: error,
          },
        )
  }

  const { code, reason, message } = response
  return new StoreError(
    `${operation}: ${responseAdvice(response, request)} (${[code, reason].join(' ').trim()}: ${message})`,
    {
      outcome: isWrite && code >= 500 ? 'unknown' : 'none',
      permanent: PERMANENT_STATUSES.has(code) && !isTemporary,
      cause: error,
    },
  )
}

function responseAdvice({ code, causes, kind, message }: ErrorResponse, { verb, namespace }: ApiRequest): string {
  if (code < 500 && QUOTA_OR_ADMISSION_RULE.test(message))
    return 'a quota or an admission rule forbids it: ask the cluster administrator to allow Leases'
  if (code === 401)
    return 'the API server rejected the credentials: check that the token is valid and that its account exists'
  if (code === 403) {
    if (UNCOUNTED_QUOTA.test(message)) return 'a quota of the namespace has not been counted yet: try again later'
    return causes.includes('NamespaceTerminating')
      ? `the namespace is being deleted: use another`
      : appendScript(
          `the permission to ${verb} leases is missing; bind this Role to the account`,
          kubernetesRole({ namespace }),
        )
  }
  if (code === 404)
    return kind === 'namespaces'
      ? 'the namespace does not exist: create it, or use another'
      : 'not found: check the API server address'
  if (code === 409) return 'another client changed it concurrently: try again'
  if (code === 410) return 'the requested resourceVersion is too old: try again'
  if (code === 413) return 'the Lease is too large: pass a smaller meta'
  if (code === 422 || code === 400) return 'the API server rejected the Lease as invalid: check the field that it names'
  if (code === 429) return 'the API server is busy: try again later'
  if (code === 504) return 'the API server timed out, and a write may still be applied: check its load'
  return code >= 500 ? 'the API server failed: check its log' : 'the API server rejected it: check its log'
}
