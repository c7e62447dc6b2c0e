// Turns a failed API request into a StoreError that says whether it may have been applied, and what to do.
import { StoreError } from '../../../core/errors.js'
import { kubernetesRole } from '../leases/role.js'

/** A request to the API server. `verb` is the name that RBAC rules use. */
export interface ApiRequest {
  readonly verb: 'get' | 'create' | 'update' | 'list' | 'watch'
  readonly namespace: string
  readonly name?: string
}

/** Statuses of permanent errors: wrong credentials, permissions or namespace, or an invalid Lease. */
const PERMANENT = new Set([400, 401, 403, 404, 413, 422])

interface Refusal {
  readonly code: number
  readonly reason: string
  readonly message: string
  readonly causes: readonly string[]
  readonly kind: string
  readonly retryAfterMs: number | undefined
}

/** Reasons for a 403 other than a missing permission. */
const OTHER_RULES = /exceeded quota|admission (webhook|policy)|ValidatingAdmissionPolicy/i

/** Connecting or verifying the certificate failed. EHOSTUNREACH is absent, as it can also occur after sending. */
const NOT_SENT = new Set([
  'ECONNREFUSED',
  'ENOTFOUND',
  'EAI_AGAIN',
  'DEPTH_ZERO_SELF_SIGNED_CERT',
  'SELF_SIGNED_CERT_IN_CHAIN',
  'UNABLE_TO_VERIFY_LEAF_SIGNATURE',
  'UNABLE_TO_GET_ISSUER_CERT_LOCALLY',
  'CERT_HAS_EXPIRED',
  'ERR_TLS_CERT_ALTNAME_INVALID',
])

/** Parses an error that holds a response of the server: `code` (`statusCode` for a watch) and `body`. */
function refusalOf(error: unknown): Refusal | undefined {
  if (typeof error !== 'object' || error === null) return undefined
  const { statusCode, body, headers, ...said } = error as Partial<Record<'code' | 'statusCode' | 'body', unknown>> & {
    headers?: Record<string, unknown>
  }
  const code = said.code ?? statusCode
  if (typeof code !== 'number' || code < 300) return undefined
  let status: unknown = body
  if (typeof body === 'string') {
    try {
      status = JSON.parse(body)
    } catch {
      status = { message: body.slice(0, 500) }
    }
  }
  const { reason, message, details } = (status ?? {}) as {
    reason?: string
    message?: string
    details?: { kind?: string; retryAfterSeconds?: number; causes?: { reason?: string }[] }
  }
  const after = Number(headers?.['retry-after'] ?? details?.retryAfterSeconds ?? Number.NaN)
  return {
    code,
    reason: reason ?? '',
    message: message ?? (error instanceof Error && body === undefined ? error.message : ''),
    causes: (details?.causes ?? []).map((cause) => cause.reason ?? ''),
    kind: details?.kind ?? '',
    retryAfterMs: Number.isFinite(after) && after >= 0 ? after * 1_000 : undefined,
  }
}

/** Whether another client has written, created or deleted the Lease since it was read. */
export const isConflict = (error: unknown): boolean => refusalOf(error)?.code === 409

/**
 * Whether the server refuses the credentials or a permission, as it does for every account just after its start. A 403
 * from a quota, an admission rule or a terminating namespace does not count.
 */
export function refusesAccount(error: unknown): boolean {
  const { code = 0, message = '', causes = [] } = refusalOf(error) ?? {}
  return code === 401 || (code === 403 && !OTHER_RULES.test(message) && !causes.includes('NamespaceTerminating'))
}

/** Whether there is no such Lease. */
export const isNotFound = (error: unknown): boolean => refusalOf(error)?.code === 404

/** The delay that a 429 asks for. Such a request was not applied. */
export const retryAfterMs = (error: unknown): number | undefined => {
  const refusal = refusalOf(error)
  return refusal?.code === 429 ? (refusal.retryAfterMs ?? 1_000) : undefined
}

/** Builds the StoreError. `mayPass` marks an otherwise permanent error as temporary. */
export function failure(error: unknown, request: ApiRequest, mayPass = false): StoreError {
  if (error instanceof StoreError) return error
  const { verb, namespace, name } = request
  const what = `${verb} of ${name === undefined ? 'leases' : `lease "${name}"`} in namespace "${namespace}"`
  const refusal = refusalOf(error)
  if (refusal === undefined) {
    const said = error instanceof Error ? error.message : String(error)
    const { code, cause } = (error ?? {}) as { code?: unknown; cause?: { code?: unknown } }
    if (verb !== 'create' && verb !== 'update')
      return new StoreError(`${what} was not answered (${said})`, { outcome: 'none', cause: error })
    return NOT_SENT.has(String(code ?? cause?.code))
      ? new StoreError(`${what}: the API server cannot be reached (${said})`, { outcome: 'none', cause: error })
      : new StoreError(`${what} was not answered; whether it was applied is unknown (${said})`, {
          outcome: 'unknown',
          cause: error,
        })
  }
  const { code, reason, message } = refusal
  const isWrite = verb === 'create' || verb === 'update'
  return new StoreError(`${what}: ${advice(refusal, request)} (${[code, reason].join(' ').trim()}: ${message})`, {
    outcome: isWrite && code >= 500 ? 'unknown' : 'none',
    permanent: PERMANENT.has(code) && !mayPass,
    cause: error,
  })
}

function advice({ code, causes, kind, message }: Refusal, { verb, namespace }: ApiRequest): string {
  if (code === 401)
    return 'the API server does not know the credentials: the token is bad, expired, or its account is gone'
  if (code === 403) {
    if (OTHER_RULES.test(message)) return 'a quota or an admission rule of the cluster forbids it, no missing right'
    return causes.includes('NamespaceTerminating')
      ? `the namespace is being deleted, and takes nothing new: use another`
      : `the right to ${verb} leases is missing; what is needed is this, bound to the account:\n${kubernetesRole({ namespace })}`
  }
  if (code === 404)
    return kind === 'namespaces' ? 'the namespace does not exist: create it, or name another' : 'not found'
  if (code === 409) return 'others write it at the same moment'
  if (code === 410) return 'the version asked for is too old'
  if (code === 413) return 'the Lease is too large: use less meta'
  if (code === 422 || code === 400) return 'the API server finds the Lease invalid'
  if (code === 429) return 'the API server is busy: try again later'
  if (code === 504) return 'the API server timed out; a write may be applied yet'
  return code >= 500 ? 'the API server failed' : 'the API server refused'
}
