// Names, times and colours, as the page shows them.
import type { RowKind } from '../src/ui/views.js'

const COLOURS = 8
const colours = new Map<string, number>()

/** The class with the colour of a process. It stays the same in all views. */
export function processColourClass(holder: string): string {
  if (!colours.has(holder)) colours.set(holder, colours.size % COLOURS)
  return `colour-${colours.get(holder)}`
}

/** Writes characters that are invisible, or that reorder text, as codes. */
export const escapeUnprintable = (text: string): string =>
  text.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Cs}]/gu, (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`)

export const linkTo = (key: string): string => `#${new URLSearchParams({ key })}`

export const KIND_NAMES: Record<RowKind, string> = {
  lease: 'Lock',
  leader: 'Leader',
  schedule: 'Schedule',
  partition: 'Partitions',
}

export const RANGE_NAMES: Record<number, string> = {
  20000: '20 seconds',
  60000: '1 minute',
  600000: '10 minutes',
  3600000: '1 hour',
  86400000: '24 hours',
}

// Times and numbers are written without `Intl`, whose first use would delay the first rows.
export const formatTimeOfDay = (ms: number): string => {
  const date = new Date(ms)
  return [date.getHours(), date.getMinutes(), date.getSeconds()].map((part) => String(part).padStart(2, '0')).join(':')
}

/** With the day, unless that is today. */
export function formatTimestamp(ms: number, nowMs: number): string {
  const day = new Date(ms).toDateString() // Fri Jan 02 2026
  if (day === new Date(nowMs).toDateString()) return formatTimeOfDay(ms)
  return `${Number(day.slice(8, 10))} ${day.slice(4, 7)}, ${formatTimeOfDay(ms)}`
}

export const withCommas = (count: number): string => String(count).replace(/\B(?=(\d{3})+$)/g, ',')

/** `[0, 1, 2, 5]` becomes `0–2, 5`. */
export function formatNumberRanges(numbers: readonly number[]): string {
  const set = new Set(numbers)
  const lasts = numbers.filter((number) => !set.has(number + 1))
  const firsts = numbers.filter((number) => !set.has(number - 1))
  return firsts.map((first, i) => (first === lasts[i] ? first : `${first}–${lasts[i]}`)).join(', ')
}
