// Turns a connection error into one line that says what to do.
import { messageOf } from '../../core/causes.js'
import { CliError, EXIT } from '../exit.js'

/** How long a server may take for the first answer. */
export const CONNECT_TIMEOUT_MS = 5_000

/** Advice for errors that match the pattern. With `instead`, the advice replaces the driver's message. */
export type ErrorAdvice = readonly [pattern: RegExp, advice: string, instead?: 'instead']

export const timeoutAdvice = (ms: number): ErrorAdvice => [
  /ETIMEDOUT|time-?out|timed out/i,
  `no response within ${ms / 1_000} s: check the host, port and firewall, and that the server is running`,
  'instead',
]

const NETWORK_ADVICE: readonly ErrorAdvice[] = [
  [/ECONNREFUSED|connection refused/i, 'check the host and port, and that the server is running'],
  [/ENOTFOUND|EAI_AGAIN/, 'the host name is unknown: check its spelling and your DNS settings'],
  [/EHOSTUNREACH|ENETUNREACH/, 'this machine has no route to the host: check the address and the network'],
  timeoutAdvice(CONNECT_TIMEOUT_MS),
]

export function unreachableError(displayUrl: string, cause: unknown, advice: readonly ErrorAdvice[] = []): CliError {
  const why = addAdvice(extractReason(cause), [...advice, ...NETWORK_ADVICE])
  return new CliError(EXIT.unavailable, `cannot reach ${displayUrl}: ${why}`, { cause })
}

function addAdvice(reason: string, advice: readonly ErrorAdvice[]): string {
  const match = advice.find(([pattern]) => pattern.test(reason))
  if (match === undefined) return reason
  const [, help, instead] = match
  return instead ? help : `${reason}; ${help}`
}

export async function awaitFirstConnection(
  displayUrl: string,
  connecting: Promise<unknown>,
  advice: readonly ErrorAdvice[],
): Promise<void> {
  await connecting.catch((cause: unknown) => {
    throw unreachableError(displayUrl, cause, advice)
  })
}

/** Finds the text that explains a failure. `fetch` puts it in `error.cause`, and some drivers only in `error.code`. */
function extractReason(error: unknown): string {
  const { message, code, cause, errors } = Object(error) as Partial<AggregateError & { code: unknown }>
  if (message === 'fetch failed' && cause !== undefined) return extractReason(cause)
  const hasOnlyCode = message === '' && errors === undefined && code !== undefined
  return hasOnlyCode ? String(code) : messageOf(error)
}
