// Holdfast stores and shows some of the application's own data, which may contain credentials: the errors of tasks,
// and the `meta` of leases. This file redacts them, either by their name (`apiKey=…`) or by their context (`Bearer …`).
// passwords.ts masks only passwords, because its masks also appear in the errors that the application receives.
import { hidePasswords } from './passwords.js'

const SECRET_WORDS =
  'passw|passphrase|secret|authorization|cookie|credential|bearer|jwt|(?:api|access|private|signing).?key'
/** These words count only at the end of a name, so that `author` and `passenger` stay visible. */
const SECRET_SUFFIXES = '(?<![a-z])(?:pwd|pass|claim|auth|sid|sig|signature)|session.?(?:id|key)?'
const SECRET_NAME = new RegExp(`${SECRET_WORDS}|(?:${SECRET_SUFFIXES})$`, 'i')

/** A number under a name with "token" is a fencing token or a count, and is shown. */
const isSecret = (name: string, isNumber: boolean): boolean =>
  SECRET_NAME.test(name) || (/token/i.test(name) && !isNumber)

const CANDIDATE_NAME = String.raw`(?:${SECRET_WORDS}|token)[\w-]{0,32}|${SECRET_SUFFIXES}`
const QUOTED_OR_BARE_VALUE = String.raw`"[^"]*"?|'[^']*'?|[^\s&;"']+`
/** `name=value`, `name: value`, `"name":"value"` and `--name value`, but not an error's class, as in `TokenError: `. */
const NAME_VALUE_PAIR = new RegExp(
  String.raw`(${CANDIDATE_NAME})(?<!error)(=|: |["']: ?| (?<=\s--[\w-]{1,64} ))(${QUOTED_OR_BARE_VALUE})`,
  'gi',
)

/** In each pattern, the first group is the context, which stays. The rest of the match is masked. */
const CONTEXT_PATTERNS = [
  // Authorization: SECRET
  /((?:authorization|cookie): )[^\n"']+/gi,
  // Bearer SECRET
  /(\bBearer )[\w.~+/=-]+/g,
  // ?key=SECRET
  /([?&]key=)[^\s&"']+/gi,
  // https://SECRET@host
  /(\b(?:http|ws)s?:\/\/)[^\s/?#@"']+(?=@)/gi,
  // Webhooks: https://hooks.slack.com/SECRET, https://discord.com/api/webhooks/SECRET
  /(:\/\/(?:hooks?\.[\w.-]{1,64}|[^\s"']{1,128}?\/(?:web)?hook(?:s|b2)?)\/)[^\s"']+/gi,
  // Telegram: /bot123:SECRET
  /(\/bot)\d+:[\w-]+/g,
  // curl -u user:SECRET
  /(\s(?:-u ?|--user[ =])["']?[^\s:]{0,64}:)\S+/g,
  // mysql -pSECRET
  new RegExp(String.raw`(\b(?:mysql|mariadb)[^\n]{0,256}?\s-p)(?:${QUOTED_OR_BARE_VALUE})`, 'g'),
  // redis-cli -a SECRET, docker login -p SECRET
  new RegExp(
    String.raw`(\b(?:redis-cli[^\n]{0,256}?\s-a|(?:sshpass|mongo|login)[^\n]{0,256}?\s-p) ?)(?:${QUOTED_OR_BARE_VALUE})`,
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
