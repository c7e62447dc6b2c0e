// Turns a failed request into a StoreError with advice for the user. The error's `outcome` tells the caller whether the
// request certainly had no effect (`none`) or may have been applied (`unknown`).
//
// Requests go through the gateway: the part of an etcd server that translates HTTP and JSON into gRPC.

import { causeChain, messageOf } from '../../../core/causes.js'
import { HoldfastError, StoreError } from '../../../core/errors.js'
import { wasNeverSent } from '../../../core/socket-errors.js'

interface KnownError {
  readonly serverMessage: RegExp
  /** `none` if etcd returns this error before it proposes the request to the cluster. */
  readonly outcome: 'none' | 'unknown'
  readonly advice: string
  /** The error is permanent: a setting, a user or the request must be changed. */
  readonly permanent?: boolean
}

const KNOWN_ERRORS: readonly KnownError[] = [
  { serverMessage: /requested lease not found/, outcome: 'none', advice: 'the etcd lease has expired: try again' },
  {
    serverMessage: /database space exceeded/,
    // etcd may in fact have applied the request, so fence.ts changes this to `unknown`. The lease store must not: after
    // an unknown outcome it stops renewing the etcd lease that its locks share, and a full etcd cannot create another.
    outcome: 'none',
    advice:
      'etcd is out of space (alarm NOSPACE) and rejects writes: compact, defragment, then disarm the alarm, or raise --quota-backend-bytes',
  },
  {
    serverMessage: /too many requests/,
    outcome: 'none',
    advice: 'etcd has more proposals than it can apply: send fewer concurrent requests',
  },
  {
    serverMessage: /no leader/,
    outcome: 'none',
    advice: 'the cluster has no leader: check that a majority of its members is running, or wait for the election',
  },
  { serverMessage: /leader changed/, outcome: 'unknown', advice: 'the cluster has elected another leader: try again' },
  {
    serverMessage: /request timed out/,
    outcome: 'unknown',
    advice: 'the cluster did not commit the request in time: check its leader, disks and network',
  },
  {
    serverMessage: /request is too large|larger than max|too many operations/,
    outcome: 'none',
    advice: 'the request exceeds --max-request-bytes or --max-txn-ops: raise that limit, or send less data',
    permanent: true,
  },
  {
    serverMessage: /corrupt/,
    outcome: 'none',
    advice: 'etcd reports corrupt data (alarm CORRUPT): follow its disaster recovery guide',
  },
  {
    serverMessage: /permission denied/,
    outcome: 'none',
    advice: 'the user is missing privileges: grant its role readwrite on the key prefix',
    permanent: true,
  },
  {
    serverMessage: /CommonName of client/,
    outcome: 'none',
    advice:
      'with authentication enabled, the JSON gateway rejects client certificates that have a Common Name: use one without, and pass `user` and `password`',
    permanent: true,
  },
  {
    serverMessage: /authentication failed|user name is empty|user name not found/,
    outcome: 'none',
    advice:
      'the user name or password is missing or wrong: pass `user` and `password`, even if you use a client certificate',
    permanent: true,
  },
  {
    serverMessage: /invalid auth token|revision of auth store is old/,
    outcome: 'none',
    advice: 'the auth token is no longer valid: try again',
  },
  {
    serverMessage: /learner/,
    outcome: 'none',
    advice: 'this member is a learner, which cannot serve this request: list only voting members in `endpoints`',
  },
  {
    serverMessage: /required revision has been compacted/,
    outcome: 'none',
    advice: 'that revision has been compacted: try again',
  },
]

/** The gRPC code with which the gateway reports a failure of its own connection to etcd. */
const GRPC_UNAVAILABLE = 14
/**
 * Matches the messages which say that the gateway could not connect to etcd, so the request was not applied. After any
 * other failure of the gateway, the request may have been applied.
 */
const GATEWAY_CONNECT_FAILURE =
  /"(transport: (Error while dialing|authentication handshake failed|failed to write client preface)|error reading server preface)/

/** The request was not sent because of a certificate, a port without TLS, or a URL that `fetch` refuses. */
const TLS_OR_URL_FAILURE =
  /^(ERR_TLS.*|ERR_SSL.*|CERT_.*|DEPTH_ZERO.*|SELF_SIGNED.*|UNABLE_TO_.*): |before secure TLS connection|bad port|Invalid URL/

export class EtcdError extends StoreError {
  override name = 'EtcdError'
  readonly serverMessage: string

  constructor(message: string, serverMessage: string, outcome: 'none' | 'unknown', permanent = false) {
    super(message, { outcome, permanent })
    this.serverMessage = serverMessage
  }
}

/** The endpoint is unusable because of its configuration or the options of the store. */
export class SetupError extends StoreError {
  override name = 'SetupError'
}

/** `label` names the operation, such as "an acquire". */
export function responseError(body: string, status: number, label: string, endpoint: string): StoreError {
  const { serverMessage, code } = parseErrorBody(body)
  const knownError = KNOWN_ERRORS.find((candidate) => candidate.serverMessage.test(serverMessage))
  if (knownError !== undefined) {
    const { outcome, advice, permanent } = knownError
    return new EtcdError(`etcd rejected ${label}: ${advice} (${serverMessage})`, serverMessage, outcome, permanent)
  }

  const isFromEtcd = serverMessage.startsWith('etcdserver')
  const setupError = (advice: string, outcome: 'none' | 'unknown' = 'none') =>
    new SetupError(`${endpoint} cannot serve ${label}: ${advice} (HTTP ${status}: ${serverMessage.trim()})`, {
      outcome,
    })
  if (code === GRPC_UNAVAILABLE && !isFromEtcd) {
    const advice =
      'its JSON gateway cannot connect to etcd itself; with --client-cert-auth, the server certificate must also be valid for clients (extendedKeyUsage clientAuth)'
    return setupError(advice, GATEWAY_CONNECT_FAILURE.test(serverMessage) ? 'none' : 'unknown')
  }
  if ([404, 405, 501].includes(status) && !isFromEtcd)
    return setupError(
      'no JSON gateway of etcd 3.4 or later was found: set --enable-grpc-gateway, or, behind a proxy, include the path in `endpoints`',
    )
  if (status === 421) return setupError('it does not serve this host name: add it to --host-whitelist, or use TLS')

  const outcome = status === 401 || status === 403 ? 'none' : 'unknown'
  return new EtcdError(
    `etcd failed to serve ${label}: ${serverMessage} (HTTP ${status}); check the logs of etcd and of any proxy`,
    serverMessage,
    outcome,
  )
}

export function connectionError(error: unknown, label: string, endpoint: string): HoldfastError {
  if (error instanceof HoldfastError) return error

  // `fetch` reports every failure as "fetch failed", with the socket's error as its cause.
  const causes = causeChain(error)
  const code: unknown = causes.map((cause) => Object(cause).code).find((candidate) => typeof candidate === 'string')
  const detail = `${code === undefined ? '' : `${code}: `}${messageOf(causes[1] ?? error)}`

  const notSentMessage = `${label} was not sent: no connection to etcd at ${endpoint} (${detail}); check that etcd is running and that the endpoints and fetch options are correct`
  if (TLS_OR_URL_FAILURE.test(detail)) return new SetupError(notSentMessage, { outcome: 'none', cause: error })
  if (wasNeverSent(error)) return new StoreError(notSentMessage, { outcome: 'none', cause: error })
  return new StoreError(
    `the connection to etcd at ${endpoint} was lost during ${label} (${detail}): check etcd and the network`,
    {
      outcome: 'unknown',
      cause: error,
    },
  )
}

export const isEtcdLeaseNotFound = (error: unknown): boolean =>
  error instanceof EtcdError && error.serverMessage.includes('requested lease not found')

export const isPermissionDenied = (error: unknown): boolean =>
  error instanceof EtcdError && error.serverMessage.includes('permission denied')

export const isOutOfSpace = (error: unknown): boolean =>
  error instanceof EtcdError && error.serverMessage.includes('database space exceeded')

/**
 * Replaces the `outcome` of an error. An operation can consist of several requests, and the caller needs the outcome of
 * the whole operation. If a preparatory request such as a login fails, the operation has had no effect: `none`. If a
 * request fails after an earlier request has written data, the operation's outcome is `unknown`.
 */
export function withOutcome(error: unknown, outcome: 'none' | 'unknown'): unknown {
  if (!(error instanceof StoreError) || error.outcome === outcome) return error
  return new StoreError(error.message, { outcome, permanent: error.permanent, cause: error })
}

/** Parses an error of the gateway. Its fields differ between etcd 3.4 and 3.6. */
function parseErrorBody(body: string): { readonly serverMessage: string; readonly code?: unknown } {
  try {
    const { error, message, code } = JSON.parse(body) as { error?: unknown; message?: unknown; code?: unknown }
    if (typeof message === 'string') return { serverMessage: message, code }
    if (typeof error === 'string') return { serverMessage: error, code }
  } catch {}
  return { serverMessage: body.slice(0, 200) }
}
