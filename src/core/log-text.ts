// Makes text safe for a log or a terminal. Keys, ids and error messages can come from the application's users, who
// could otherwise forge a log entry with a line break, or send escape codes to the reader's terminal.
import { BoundedMap } from './bounded-map.js'
import { hidePasswords } from './passwords.js'

/** Characters that would move the cursor, change colours, hide or reorder text, or break the line. */
export const UNPRINTABLE: RegExp = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/u
const EACH_UNPRINTABLE = /* @__PURE__ */ new RegExp(UNPRINTABLE, 'gu')

const BREAK_BEFORE_FRAME = /\n(?= {4}at )/

/** Writes control characters as `\u{…}`. */
export const escapeUnprintable = (text: string): string =>
  text.replace(EACH_UNPRINTABLE, (character) => `\\u{${(character.codePointAt(0) ?? 0).toString(16)}}`)

/** The latest results of `appendScript`, by their escaped form. */
const ownScripts = /* @__PURE__ */ new BoundedMap<string>(16)

/**
 * Appends a script that Holdfast wrote, such as SQL for an administrator, to an error's message. The reader has to copy
 * it, so it keeps its line breaks in the log. It is recognized by its text, because other errors quote the message.
 */
export function appendScript(message: string, script: string): string {
  const lines = `\n${script}`
  ownScripts.set(escapeUnprintable(lines), lines.split('\n').map(escapeUnprintable).join('\n'))
  return `${message}:${lines}`
}

/** Passwords are masked first, because their patterns end at a line break. */
export function toLogText(text: string): string {
  let logText = escapeUnprintable(hidePasswords(text))
  for (const [escaped, script] of ownScripts) logText = logText.replaceAll(escaped, () => script)
  return logText
}

/** Returns an error's stack, in which only a frame starts a new line. Anything can be thrown, and this never throws. */
export function toLogStack(thrown: unknown): string | undefined {
  try {
    const { stack, message } = Object(thrown) as Partial<Error>
    if (typeof stack !== 'string') return undefined

    // A stack begins with the message, whose own lines could pose as frames.
    const messageStart = typeof message === 'string' ? stack.indexOf(message) : -1
    const messageEnd = messageStart === -1 ? 0 : messageStart + String(message).length
    const [restOfHeading, ...frames] = stack.slice(messageEnd).split(BREAK_BEFORE_FRAME)
    return [stack.slice(0, messageEnd) + restOfHeading, ...frames].map(toLogText).join('\n')
  } catch {
    return undefined
  }
}
