// Names, times and colours, as the page shows them.
import type { Kind } from '../src/ui/views.js'

const COLOURS = 8
const colours = new Map<string, number>()

/** The class with the colour of a process. It stays the same in all views. */
export function colourOf(holder: string): string {
  if (!colours.has(holder)) colours.set(holder, colours.size % COLOURS)
  return `colour-${colours.get(holder)}`
}

/** Writes characters that are invisible, or that reorder text, as codes. */
export const shown = (text: string): string =>
  text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/gu, (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`)

export const linkTo = (key: string): string => `#${new URLSearchParams({ key })}`

export const KIND_NAMES: Record<Kind, string> = {
  lease: 'Lock',
  leader: 'Leader',
  schedule: 'Schedule',
  partition: 'Partitions',
}

export const RANGE_NAMES: Record<number, string> = {
  60000: '1 minute',
  600000: '10 minutes',
  3600000: '1 hour',
  86400000: '24 hours',
}

const TIME = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })
const DAY = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })

export const TIME_ZONE = TIME.resolvedOptions().timeZone

export const timeOfDay = (ms: number): string => TIME.format(ms)

/** With the day, unless that is today. */
export function moment(ms: number, nowMs: number): string {
  return `${DAY.format(ms) === DAY.format(nowMs) ? '' : `${DAY.format(ms)}, `}${timeOfDay(ms)}`
}

/** `[0, 1, 2, 5]` becomes `0–2, 5`. */
export function numberRanges(numbers: readonly number[]): string {
  const set = new Set(numbers)
  const lasts = numbers.filter((number) => !set.has(number + 1))
  const firsts = numbers.filter((number) => !set.has(number - 1))
  return firsts.map((first, i) => (first === lasts[i] ? first : `${first}–${lasts[i]}`)).join(', ')
}
