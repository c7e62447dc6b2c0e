// Turns errors of Redis and of its clients into StoreErrors, which say whether the command may have been applied, and
// what to do. A command that the server refused was not applied. After a broken connection that is unknown.
import { messageOf } from '../../../core/causes.js'
import { HoldfastError, StoreError } from '../../../core/errors.js'

/** The error code of a fenced script that was sent twice, and whose first answer is not stored (see once.ts). */
export const RAN_BEFORE = 'RANBEFORE'

/** What to do about the server's error codes. All of them mean that the command was not applied. */
const ADVICE: Record<string, string> = {
  READONLY:
    'this server is a replica, as after a failover: connect through Sentinel or as a Cluster, so that the client finds the new primary',
  LOADING: 'the server is still loading its data: try again',
  MASTERDOWN: 'this replica has lost its primary: try again, or connect to the primary',
  CLUSTERDOWN: 'the Cluster has no master for some slots: see CLUSTER INFO',
  MISCONF: 'the server refuses writes, since it cannot save its data: see its log, and its disk',
  OOM: 'the server has reached maxmemory: raise it, or free memory; leases must not be evicted (maxmemory-policy noeviction)',
  NOAUTH: 'the client has not authenticated: give it a user name and a password',
  WRONGPASS: 'user name or password are wrong',
  NOPERM:
    'the user lacks rights: the ACL needs +evalsha +eval +get +set +setrange +del +type +pttl +time +publish +spublish +subscribe +ssubscribe +unsubscribe +sunsubscribe +scan +info +wait, and ~prefix* &prefix*',
  NOSCRIPT: 'the server lost a script and refused its text: allow EVAL',
  BUSY: 'the server is busy with a script that has run for too long: see SCRIPT KILL',
  NOREPLICAS: 'fewer replicas are connected than min-replicas-to-write asks for',
  TRYAGAIN: 'the slot of this key is being moved: try again',
  MOVED:
    'the key is on another node: this client talks to one node of a Cluster; use new Cluster(...) or createCluster(...)',
  ASK: 'the key is being moved to another node: this client talks to one node of a Cluster; use new Cluster(...) or createCluster(...)',
  CROSSSLOT:
    'the keys of a command are in several slots of a Cluster: give their names a common part in braces, such as {invoice:42}:paid',
  DENIED: 'the server runs in protected mode: set a password, or bind it to the right addresses',
}

/** Errors that last until a right, a password or a setting is changed: it is no use to try again. */
const PERMANENT: ReadonlySet<string> = new Set(['NOAUTH', 'WRONGPASS', 'NOPERM', 'DENIED'])

/** Errors of the clients for commands that they did not send. */
const NOT_SENT: readonly (readonly [RegExp, string])[] = [
  [
    /(subscriber|monitoring) mode|in this context/i,
    'this client is in subscriber or monitoring mode: give the store another one, client.duplicate()',
  ],
  [
    /The client is (closed|offline)|ClientClosedError|ClientOfflineError/,
    'the client is not connected: await client.connect() first',
  ],
  [/enableOfflineQueue/, 'the client is not connected, and keeps no queue: wait until it is ready'],
  [/The queue is full/, 'the client has too many commands waiting: raise commandsQueueMaxLength, or do less at once'],
]

/** The code with which an error of the server begins; undefined for an error of the client. */
export function codeOf(error: unknown): string | undefined {
  const message = messageOf(error)
  if (isForbiddenInScript(message)) return 'NOPERM'
  // An error that a script has caught and thrown again.
  const wrapped = /^ERR (?:Error running script|user_script:).*?: -?([A-Z][A-Z0-9]{2,}) /.exec(message)
  return (wrapped ?? /^-?([A-Z][A-Z0-9]{2,}) /.exec(message))?.[1]
}

/** The code of the last redirection, when ioredis has followed too many of them and given up. */
const lastRedirection = (message: string) => /^Too many Cluster redirections.*: -?([A-Z]{2,}) /.exec(message)?.[1]

/**
 * The node to which a Cluster redirects a command: since it has the slot (MOVED), or since it has this key already,
 * while the slot is being moved to it (ASK).
 */
export function redirectionOf(error: unknown): { readonly asks: boolean; readonly address: string } | undefined {
  const [, kind, address] = /^(MOVED|ASK) \d+ (\S+)/.exec(messageOf(error)) ?? []
  return address === undefined ? undefined : { asks: kind === 'ASK', address }
}

/** The error of the server, which a StoreError has as its cause. */
const serverErrorOf = (error: unknown): unknown => (error instanceof StoreError ? error.cause : error)

/**
 * Refused since the keys of the command are in several slots: the server is a Cluster, whatever the client takes it
 * for.
 */
export const isCrossSlot = (error: unknown): boolean => codeOf(serverErrorOf(error)) === 'CROSSSLOT'

/** Codes with which a Cluster refuses a command on several keys though it accepts one on each of them. */
const MULTI_KEY_ERRORS: readonly unknown[] = ['CROSSSLOT', 'MOVED', 'ASK', 'TRYAGAIN']

/** Whether the same operations may succeed with one command for each key. */
export function mayWorkPerKey(error: unknown): boolean {
  const answer = serverErrorOf(error)
  return MULTI_KEY_ERRORS.includes(codeOf(answer)) || lastRedirection(messageOf(answer)) !== undefined
}

/** A right that is missing for a command within a script, in the words of Redis 7.0, and of Redis 8.0 and Valkey. */
const isForbiddenInScript = (message: string) =>
  /^ERR (.*: ERR )?(The user executing the script|ACL failure in script)/.test(message)

export const isNoScript = (error: unknown): boolean => messageOf(error).startsWith('NOSCRIPT')

/** The user lacks a right, or has not logged in. */
export const isForbidden = (error: unknown): boolean => ['NOPERM', 'NOAUTH', 'WRONGPASS'].includes(codeOf(error) ?? '')

/**
 * The error as a caller gets it. `what` names the command, such as "an acquire". `operations`: how many the command
 * carried, of which some may have been applied before it failed.
 */
export function failure(error: unknown, what: string, operations = 1): HoldfastError {
  if (error instanceof HoldfastError) return error
  const message = messageOf(error)
  for (const [pattern, advice] of NOT_SENT) {
    const { name = '' } = error as { name?: string }
    if (pattern.test(message) || pattern.test(name) || pattern.test((error as object)?.constructor?.name ?? '')) {
      return new StoreError(`${what} was not sent: ${advice} (${message})`, { outcome: 'none', cause: error })
    }
  }
  const code = codeOf(error)
  if (code === RAN_BEFORE) {
    return new StoreError(
      `Redis received ${what} again, since its first answer was lost, and did not run it a second time: whether the first run was complete is unknown`,
      { outcome: 'unknown', cause: error },
    )
  }
  const advice = code === undefined ? undefined : ADVICE[code]
  if (advice !== undefined) {
    const outcome = operations > 1 && isForbiddenInScript(message) ? 'unknown' : 'none'
    // The right may be missing for one key of the batch only, so the others have to be tried again.
    const permanent = PERMANENT.has(code as string) && (operations === 1 || code !== 'NOPERM')
    return new StoreError(`Redis refused ${what}: ${advice} (${message})`, { outcome, permanent, cause: error })
  }
  const redirected = ADVICE[lastRedirection(message) ?? '']
  if (redirected !== undefined) {
    return new StoreError(`Redis sent ${what} back and forth: ${redirected} (${message})`, {
      outcome: 'unknown',
      cause: error,
    })
  }
  const answered = code !== undefined
  const refused = answered && operations === 1
  const how = answered
    ? `Redis broke off ${what}; whether a part of it was applied is unknown (${message})`
    : `Redis did not answer ${what}; whether it was applied is unknown (${message})`
  return new StoreError(refused ? `Redis refused ${what}: ${message}` : how, {
    outcome: refused ? 'none' : 'unknown',
    cause: error,
  })
}
