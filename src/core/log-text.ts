// Makes text safe for a log or a terminal. Keys, ids and error messages can come from the application's users, who
// could otherwise forge a log entry with a line break, or send escape codes to the reader's terminal.
import { hidePasswords } from './passwords.js'

/** Characters that would move the cursor, change colours, hide or reorder text, or break the line. */
export const UNPRINTABLE: RegExp = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/u
const EACH_UNPRINTABLE = /* @__PURE__ */ new RegExp(UNPRINTABLE, 'gu')

const BREAK_BEFORE_FRAME = /\n(?= {4}at )/

/** Writes control characters as `\u{…}`. */
export const escapeUnprintable = (text: string): string =>
  text.replace(EACH_UNPRINTABLE, (character) => `\\u{${(character.codePointAt(0) ?? 0).toString(16)}}`)

/** Passwords are masked first, because their patterns end at a line break. */
export const toLogLine = (text: string): string => escapeUnprintable(hidePasswords(text))

/** Returns an error's stack, in which only a frame starts a new line. Anything can be thrown, and this never throws. */
export function toLogStack(thrown: unknown): string | undefined {
  try {
    const { stack, message } = Object(thrown) as Partial<Error>
    if (typeof stack !== 'string') return undefined

    // A stack begins with the message, whose own lines could pose as frames.
    const stackWithSafeMessage = typeof message === 'string' ? stack.replace(message, toLogLine) : stack
    return stackWithSafeMessage.split(BREAK_BEFORE_FRAME).map(toLogLine).join('\n')
  } catch {
    return undefined
  }
}
