// Turns errors of Redis and of its clients into StoreErrors, which say whether the command may have been applied, and
// what to do. The outcome is 'none' if the command was never sent or the server rejected it, and 'unknown' if the
// connection broke or a script may have failed halfway.
import { messageOf } from '../../../core/causes.js'
import { HoldfastError, StoreError } from '../../../core/errors.js'
import { CONNECTION_FAILED } from '../../../core/store-call.js'
import type { ErrorOrigin } from '../../shared/connection-replacer.js'
import { AUTO_RECONNECT_ADVICE, type ReconnectAdvice } from './reconnect-advice.js'

/**
 * A client may resend a fenced script whose reply was lost. The server then returns the stored reply of the first run,
 * or this error code if that reply is not stored (see fence/deduplicate.ts).
 */
export const RAN_BEFORE_CODE = 'RANBEFORE'

// Advice

/** A Cluster client can also return MOVED or ASK, while slots move between nodes. */
const REDIRECTION_ADVICE =
  'if this client talks to one node of a Cluster, use new Cluster(...) or createCluster(...); with a Cluster client, try again after the resharding or failover'

/** Advice for the server's error codes. Each code means that the command was not applied. */
const ADVICE_BY_CODE: Record<string, string> = {
  LOADING: 'the server is still loading its data: try again',
  MASTERDOWN: 'this replica has lost its primary: try again, or connect to the primary',
  CLUSTERDOWN: 'the Cluster has no master for some slots: see CLUSTER INFO',
  MISCONF: 'the server rejects writes, because it cannot save its data: check its log and its disk',
  OOM: 'the server has reached maxmemory: raise it, or free memory; leases must not be evicted (maxmemory-policy noeviction)',
  NOAUTH: 'the client has not authenticated: set its user name and password',
  WRONGPASS: 'the user name or password is wrong: check the credentials of the client',
  NOPERM:
    'the user is missing privileges: the ACL needs +evalsha +eval +get +getrange +set +setrange +del +type +pttl +time +publish +spublish +subscribe +ssubscribe +unsubscribe +sunsubscribe +scan +info +wait, and ~prefix* &prefix*',
  NOSCRIPT: 'the server lost a cached script, and it could not be resent: allow EVAL',
  BUSY: 'the server is busy with a script that has run for too long: see SCRIPT KILL',
  NOREPLICAS: 'fewer replicas are connected than min-replicas-to-write requires: check the replicas',
  TRYAGAIN: 'the slot of this key is being moved: try again',
  MOVED: `the key is on another node: ${REDIRECTION_ADVICE}`,
  ASK: `the key is being moved to another node: ${REDIRECTION_ADVICE}`,
  CROSSSLOT:
    'the keys of a command are in several slots of a Cluster: give their names a common part in braces, such as {invoice:42}:paid',
  DENIED: 'the server runs in protected mode: set a password, or bind it to the right addresses',
}

function adviceFor(code: string | undefined, { afterFailover }: ReconnectAdvice): string | undefined {
  if (code === 'READONLY') return `this server is a replica, as after a failover: ${afterFailover}`
  if (code === 'MOVED') return `${ADVICE_BY_CODE.MOVED}. After a failover behind one address: ${afterFailover}`
  return ADVICE_BY_CODE[code ?? '']
}

/** Permanent errors: a retry fails until a permission, a password or a setting is changed. */
const PERMANENT_CODES: ReadonlySet<string> = new Set(['NOAUTH', 'WRONGPASS', 'NOPERM', 'DENIED'])

const NOT_SENT_ERRORS: readonly (readonly [RegExp, string])[] = [
  [
    /(subscriber|monitoring) mode|in this context/i,
    'this client is in subscriber or monitoring mode: pass client.duplicate() instead',
  ],
  [
    /The client is (closed|offline)|ClientClosedError|ClientOfflineError/,
    'the client is not connected: await client.connect() first',
  ],
  [/enableOfflineQueue/, 'the client is not connected, and its offline queue is disabled: wait until it is ready'],
  [
    /The queue is full/,
    'the client has too many commands waiting: raise commandsQueueMaxLength, or send fewer concurrent commands',
  ],
]

// Recognizing errors

/** Captures OOM in "OOM command not allowed...". */
const LEADING_CODE_PATTERN = /^-?([A-Z][A-Z0-9]{2,}) /
/** The same for an error that a script has rethrown: "ERR user_script:1: OOM command not allowed...". */
const RETHROWN_CODE_PATTERN = /^ERR (?:Error running script|user_script:).*?: -?([A-Z][A-Z0-9]{2,}) /

/** Returns the code at the start of a server's error, or undefined for a client's error. */
export function errorCodeOf(error: unknown): string | undefined {
  const message = messageOf(error)
  if (isForbiddenInScript(message)) return 'NOPERM'
  return (RETHROWN_CODE_PATTERN.exec(message) ?? LEADING_CODE_PATTERN.exec(message))?.[1]
}

/**
 * ioredis gives up on a command after too many Cluster redirections. Its error message then quotes the server's last
 * error. Returns the code of that error, such as MOVED.
 */
const lastRedirectionCode = (message: string) => /^Too many Cluster redirections.*: -?([A-Z]{2,}) /.exec(message)?.[1]

/**
 * Returns the address to which a Cluster redirects a command. After MOVED, the node at that address owns the slot.
 * After ASK, the slot is still migrating to that node, which accepts the command only if ASKING is sent first.
 */
export function parseRedirection(error: unknown): { readonly asks: boolean; readonly address: string } | undefined {
  const [, kind, address] = /^(MOVED|ASK) \d+ (\S+)/.exec(messageOf(error)) ?? []
  return address === undefined ? undefined : { asks: kind === 'ASK', address }
}

/**
 * A Cluster's replica responds with MOVED. A Cluster client follows that redirection, but an ordinary client stays with
 * the replica.
 */
export function classifyError(error: unknown, isClusterClient: boolean): ErrorOrigin {
  const code = errorCodeOf(error)
  if (code === undefined) return 'client'
  return code === 'READONLY' || code === 'MASTERDOWN' || (code === 'MOVED' && !isClusterClient) ? 'replica' : 'server'
}

export const unwrapStoreError = (error: unknown): unknown => (error instanceof StoreError ? error.cause : error)

/** Whether the command's keys are in several slots. This error proves that the server is a Cluster. */
export const isCrossSlot = (error: unknown): boolean => errorCodeOf(unwrapStoreError(error)) === 'CROSSSLOT'

/** A Cluster can refuse a multi-key command with these codes, and still accept one command per key. */
const MULTI_KEY_ERRORS: readonly unknown[] = ['CROSSSLOT', 'MOVED', 'ASK', 'TRYAGAIN']

/** Whether the same operations may succeed with one command for each key. */
export function isPerKeyError(error: unknown): boolean {
  const cause = unwrapStoreError(error)
  return MULTI_KEY_ERRORS.includes(errorCodeOf(cause)) || lastRedirectionCode(messageOf(cause)) !== undefined
}

/** Whether a script lacks the permission for a command. Matches the messages of Redis 7.0, Redis 8.0 and Valkey. */
const isForbiddenInScript = (message: string) =>
  /^ERR (.*: ERR )?(The user executing the script|ACL failure in script)/.test(message)

export const isNoScript = (error: unknown): boolean => messageOf(error).startsWith('NOSCRIPT')

export const isForbidden = (error: unknown): boolean =>
  ['NOPERM', 'NOAUTH', 'WRONGPASS'].includes(errorCodeOf(error) ?? '')

/** Whether a client's error only sums up its attempts to connect. An earlier error usually names the cause. */
export const isGenericConnectError = (error: unknown): boolean =>
  /^(All sentinels|Failed to refresh|Connection is closed|None of startup|All the root nodes)/.test(messageOf(error))

/**
 * `label` names the command, such as "an acquire". `mayApplyPartly` says that the command can fail after some of its
 * writes, as a batch or an application's script can.
 */
export function toStoreError(
  error: unknown,
  label: string,
  mayApplyPartly = false,
  reconnectAdvice: ReconnectAdvice = AUTO_RECONNECT_ADVICE,
): HoldfastError {
  if (error instanceof HoldfastError) return error

  const message = messageOf(error)
  for (const [pattern, advice] of NOT_SENT_ERRORS) {
    const { name = '' } = error as { name?: string }
    if (pattern.test(message) || pattern.test(name) || pattern.test((error as object)?.constructor?.name ?? '')) {
      return new StoreError(`${label} was not sent: ${reconnectAdvice.lastError ?? advice} (${message})`, {
        outcome: 'none',
        cause: error,
      })
    }
  }

  const code = errorCodeOf(error)
  if (code === RAN_BEFORE_CODE) {
    return new StoreError(
      `Redis received ${label} again after its response was lost, and did not run it a second time; whether the first run completed is unknown, so check the data before you retry`,
      { outcome: 'unknown', cause: error },
    )
  }

  const advice = adviceFor(code, reconnectAdvice)
  if (advice !== undefined) {
    const outcome = mayApplyPartly && isForbiddenInScript(message) ? 'unknown' : 'none'
    // A batch fails with NOPERM even if the ACL forbids only one of its keys. The operations on the other keys can
    // succeed in a retry, so NOPERM is not permanent for a batch.
    const mayConcernOneKey = mayApplyPartly && code === 'NOPERM'
    const permanent = PERMANENT_CODES.has(code as string) && !mayConcernOneKey
    return new StoreError(`Redis rejected ${label}: ${advice} (${message})`, { outcome, permanent, cause: error })
  }

  const redirectionAdvice = ADVICE_BY_CODE[lastRedirectionCode(message) ?? '']
  if (redirectionAdvice !== undefined) {
    return new StoreError(`Redis redirected ${label} too many times: ${redirectionAdvice} (${message})`, {
      outcome: 'unknown',
      cause: error,
    })
  }

  const hasResponded = code !== undefined
  if (!hasResponded) return noResponseError(error, label, reconnectAdvice)

  if (mayApplyPartly) {
    return new StoreError(
      `Redis aborted ${label}; whether part of it was applied is unknown (${message}). Check the server log`,
      { outcome: 'unknown', cause: error },
    )
  }
  return new StoreError(`Redis rejected ${label}: ${message}`, { outcome: 'none', cause: error })
}

function noResponseError(cause: unknown, label: string, reconnectAdvice: ReconnectAdvice): StoreError {
  const message = messageOf(cause)
  const advice = /timed out/.test(message) ? reconnectAdvice.afterSilence : reconnectAdvice.lastError
  const symptom = `Redis did not respond to ${label}; whether it was applied is unknown (${message})`
  const text = advice?.startsWith(CONNECTION_FAILED)
    ? `${advice}, and ${symptom}`
    : `${symptom}${advice ? `: ${advice}` : '. Check the server and the network'}`
  return new StoreError(text, { outcome: 'unknown', cause })
}

/** Whether the server forbids the command. Some managed services use an ACL, and others call the command unknown. */
export const isCommandUnavailable = (error: unknown): boolean =>
  /^(NOPERM|ERR unknown (sub)?command|ERR Unknown|ERR .*not (allowed|supported|permitted))/i.test(messageOf(error))
