// Hides credentials in an application's own data before it is stored or shown: the errors of tasks, and `meta`. The
// rule is wider than that of passwords.ts, which also changes the errors that the application receives.
import { hidePasswords } from './passwords.js'

const WORD = 'passw|passphrase|secret|authorization|cookie|credential|bearer|jwt|(?:api|access|private|signing).?key'
/** These words count only at the end of a name, so that `author` and `passenger` stay visible. */
const ENDING = '(?<![a-z])(?:pwd|pass|claim|auth|sid|sig|signature)|session.?(?:id|key)?'
const SECRET_NAME = new RegExp(`${WORD}|(?:${ENDING})$`, 'i')

/** A number under a name with "token" is a fencing token or a count, and is shown. */
const isSecret = (name: string, isNumber: boolean): boolean =>
  SECRET_NAME.test(name) || (/token/i.test(name) && !isNumber)

const NAME = String.raw`(?:${WORD}|token)[\w-]{0,32}|${ENDING}`
const VALUE = String.raw`"[^"]*"?|'[^']*'?|[^\s&;"']+`
/** `name=value`, `name: value`, `"name":"value"` and `--name value`. A class such as `TokenError: ` is left out. */
const NAMED = new RegExp(String.raw`(${NAME})(?<!error)(=|: |["']: ?| (?<=\s--[\w-]{1,64} ))(${VALUE})`, 'gi')
/** In each pattern, the first group is followed by a secret. */
const UNNAMED = [
  /((?:authorization|cookie): )[^\n"']+/gi,
  /(\bBearer )[\w.~+/=-]+/g,
  /([?&]key=)[^\s&"']+/gi,
  /(\b(?:http|ws)s?:\/\/)[^\s/?#@"']+(?=@)/gi,
  // The path of a webhook, as at Slack or Discord, and the token of a Telegram bot.
  /(:\/\/(?:hooks?\.[\w.-]{1,64}|[^\s"']{1,128}?\/(?:web)?hook(?:s|b2)?)\/)[^\s"']+/gi,
  /(\/bot)\d+:[\w-]+/g,
  /(\s(?:-u ?|--user[ =])["']?[^\s:]{0,64}:)\S+/g,
  new RegExp(String.raw`(\b(?:mysql|mariadb)[^\n]{0,256}?\s-p)(?:${VALUE})`, 'g'),
  new RegExp(
    String.raw`(\b(?:redis-cli[^\n]{0,256}?\s-a|(?:sshpass|mongo|login)[^\n]{0,256}?\s-p) ?)(?:${VALUE})`,
    'g',
  ),
]

/** Returns `text` with `***` in place of passwords, tokens and keys, in URLs, headers, JSON and command lines. */
export function hideSecrets(text: string): string {
  return UNNAMED.reduce((rest, pattern) => rest.replace(pattern, '$1***'), hidePasswords(text)).replace(
    NAMED,
    (all, name: string, separator: string, value: string) =>
      isSecret(name, /^\d+\W*$/.test(value)) ? `${name}${separator}***` : all,
  )
}

/** `meta` as JSON for a person to read, without secrets. */
export function formatRedactedMeta(meta: unknown, indent?: number): string {
  const hide = (name: string, value: unknown): unknown => {
    if (isSecret(name, typeof value === 'number')) return '***'
    // Headers are often pairs of a name and a value.
    if (Array.isArray(value) && value.length === 2 && typeof value[0] === 'string')
      return [value[0], isSecret(value[0], typeof value[1] === 'number') ? '***' : value[1]]
    return typeof value === 'string' ? hideSecrets(value) : value
  }
  return JSON.stringify(meta, hide, indent)
}
