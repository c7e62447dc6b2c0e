// Holdfast stores and shows some of the application's own data, which may contain credentials: the errors of tasks,
// and the `meta` of leases. This file redacts them, either by their name (`apiKey=…`) or by their context (`Bearer …`).
// It masks more than passwords.ts, whose masks also reach the errors that the application receives.
import { hidePasswords } from './passwords.js'

const SECRET_WORDS =
  'passw|passphrase|secret|authorization|cookie|credential|bearer|jwt|(?:api|access|private|signing).?key'
/** These words count only at the end of a name, so that `author` and `passenger` stay visible. */
const SECRET_SUFFIXES = '(?<![a-z])(?:pwd|pass|claim|auth|sid|sig|signature)|session.?(?:id|key)?'
const SECRET_NAME = new RegExp(`${SECRET_WORDS}|(?:${SECRET_SUFFIXES})$`, 'i')

/** A number under a name with "token" is a fencing token or a count, and is shown. */
const isSecret = (name: string, isNumber: boolean): boolean =>
  SECRET_NAME.test(name) || (/token/i.test(name) && !isNumber)

const NAME = String.raw`(?:${SECRET_WORDS}|token)[\w-]{0,32}|${SECRET_SUFFIXES}`
const VALUE = String.raw`"[^"]*"?|'[^']*'?|[^\s&;"']+`
/** `name=value`, `name: value`, `"name":"value"` and `--name value`, but not an error's class, as in `TokenError: `. */
const NAME_VALUE_PAIR = new RegExp(String.raw`(${NAME})(?<!error)(=|: |["']: ?| (?<=\s--[\w-]{1,64} ))(${VALUE})`, 'gi')

/** In each pattern, the first group is followed by a secret. */
const CONTEXT_PATTERNS = [
  /((?:authorization|cookie): )[^\n"']+/gi,
  /(\bBearer )[\w.~+/=-]+/g,
  /([?&]key=)[^\s&"']+/gi,
  // https://SECRET@host
  /(\b(?:http|ws)s?:\/\/)[^\s/?#@"']+(?=@)/gi,
  // The path of a webhook, as at Slack or Discord, and the token of a Telegram bot.
  /(:\/\/(?:hooks?\.[\w.-]{1,64}|[^\s"']{1,128}?\/(?:web)?hook(?:s|b2)?)\/)[^\s"']+/gi,
  /(\/bot)\d+:[\w-]+/g,
  // curl -u user:SECRET
  /(\s(?:-u ?|--user[ =])["']?[^\s:]{0,64}:)\S+/g,
  // mysql -pSECRET
  new RegExp(String.raw`(\b(?:mysql|mariadb)[^\n]{0,256}?\s-p)(?:${VALUE})`, 'g'),
  // redis-cli -a SECRET, docker login -p SECRET
  new RegExp(
    String.raw`(\b(?:redis-cli[^\n]{0,256}?\s-a|(?:sshpass|mongo|login)[^\n]{0,256}?\s-p) ?)(?:${VALUE})`,
    'g',
  ),
]

/** Returns `text` with `***` in place of passwords, tokens and keys, in URLs, headers, JSON and command lines. */
export function hideSecrets(text: string): string {
  return CONTEXT_PATTERNS.reduce(
    (maskedText, pattern) => maskedText.replace(pattern, '$1***'),
    hidePasswords(text),
  ).replace(NAME_VALUE_PAIR, (match, name: string, separator: string, value: string) =>
    isSecret(name, /^\d+\W*$/.test(value)) ? `${name}${separator}***` : match,
  )
}

export function formatRedactedMeta(meta: unknown, indent?: number): string {
  const redactField = (name: string, value: unknown): unknown => {
    if (isSecret(name, typeof value === 'number')) return '***'
    // Headers are often pairs of a name and a value.
    if (Array.isArray(value) && value.length === 2 && typeof value[0] === 'string')
      return [value[0], isSecret(value[0], typeof value[1] === 'number') ? '***' : value[1]]
    return typeof value === 'string' ? hideSecrets(value) : value
  }
  return JSON.stringify(meta, redactField, indent)
}
