// Users often give the `holdfast` command the same database URL as their application. The command and the application's
// driver read different parameters of that URL, so they could keep their leases in different places. This file warns
// about such parameters.
import { systemClock } from '../../core/clock.js'
import { findSimilarName } from '../../core/options.js'
import { type Warning, warn } from '../../core/warnings.js'
import { quote } from '../text.js'

let isQuiet = false

/** Turns off the advice about URLs for this process. cron mails whatever a command prints. */
export function silenceUrlWarnings(): void {
  isQuiet = true
}

export function warnAboutUrl(advice: Omit<Warning, 'code'>): void {
  if (!isQuiet) warn(systemClock, { code: 'HOLDFAST_URL_PARAMETER', ...advice })
}

/**
 * Warns about two typos that can select different locks from the application's. The URL is still used as it stands,
 * because correcting it would move the locks of jobs that share the typo. It can contain a password, so it is not
 * quoted.
 */
export function warnAboutUrlTypos(url: string): void {
  const consequence =
    'or the CLI may use different locks from your application. That can move its locks, so first stop the jobs that use this URL'
  // A "?" before an "@" belongs to a password.
  const urlWithoutLogin = url.replace(/\/\/[^/]*@/, '')
  const hasSecondQuery = /\?.*\?[\w.-]+=[^@]*$/s.test(urlWithoutLogin)
  if (hasSecondQuery) {
    warnAboutUrl({
      key: 'second ?',
      summary: 'the store URL has a second "?", so the parameter after it is read as part of the previous value',
      nextStep: `Replace that "?" with "&", ${consequence}`,
    })
  }
  if (/[\r\n]|\s$/.test(url)) {
    warnAboutUrl({
      key: 'white space',
      summary: 'the store URL contains a line break or ends with a space, which can become part of a name',
      nextStep: `Remove it, ${consequence}`,
    })
  }
}

/**
 * How to treat URL parameters that the command does not read. Some databases have drivers that accept any parameter
 * name, so an application's URL can contain names that the command does not know. Only those databases need these
 * rules.
 */
export interface UnknownParameterRules {
  /** Parameters of drivers, ORMs and providers that do not concern the command, such as the size of a pool. */
  readonly ignored: readonly string[]
  /**
   * Parameters that select the store or affect its safety. An unknown name that looks like a misspelling of such a
   * parameter is refused.
   */
  readonly guarded: readonly string[]
  /** The parameter that turns on TLS. It is suggested in place of other drivers' spellings, such as `tls=true`. */
  readonly tls?: string
}

/**
 * Decides about a parameter that the command does not read. Returns true to skip the parameter, and false to refuse the
 * URL. Prints a warning when it skips a parameter that is not listed in `ignored`.
 */
export function tolerateUnknownParameter(
  name: string,
  scheme: string,
  { ignored, guarded, tls }: UnknownParameterRules,
): boolean {
  if (ignored.includes(name)) return true
  if (findSimilarName(name, guarded) !== undefined) return false

  const isAboutTls = tls !== undefined && /^(use|require)?(tls|ssl)$/i.test(name)
  warnAboutUrl({
    key: name,
    summary: `the CLI ignores the parameter ${quote(name)} of the ${scheme}: URL`,
    nextStep: isAboutTls
      ? `To connect with TLS, replace it with ${tls}`
      : 'Check that it does not select another server or database, then remove it',
  })
  return true
}

export const locationParameterNames = (...names: string[]): string[] =>
  names.flatMap((name) => [name, `holdfast.${name}`])

/**
 * Reads a parameter that says where the leases are stored, such as `?prefix=jobs:`. Database drivers ignore such a
 * parameter. An application with the same URL may therefore use the default, and not see the command's leases. So this
 * function warns if the value differs from the default. To confirm the value and avoid the warning, the user writes
 * `?holdfast.prefix=jobs:`.
 */
export function readLocationParameter(
  query: Readonly<Record<string, string>>,
  name: string,
  defaultValue: string,
): string | undefined {
  const confirmed = query[`holdfast.${name}`]
  const value = query[name]
  if (confirmed !== undefined) return confirmed
  if (value === undefined || value === defaultValue) return value

  warnAboutUrl({
    key: name,
    summary: `the CLI uses the ${name} ${quote(value)} from the URL, but an application with the same URL uses ${quote(defaultValue)} unless its store has the option ${name}`,
    nextStep: `Add holdfast.${name}=… to the URL, with the ${name} that your application uses`,
  })
  return value
}
