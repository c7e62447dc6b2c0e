// Sorts keys as people expect, with `sync:2` before `sync:10`. `Intl.Collator` would make the order depend on each
// server's locale, although the pages of one list can come from different servers.

export function compareKeys(a: string, b: string): number {
  let index = 0
  while (index < a.length && a[index] === b[index]) index++

  // If the keys differ within a number, the longer number is the greater one.
  const [digitsInA, digitsInB] = [countDigits(a, index), countDigits(b, index)]
  const isWithinNumber = (digitsInA > 0 && digitsInB > 0) || isDigit(a, index - 1)
  if (isWithinNumber && digitsInA !== digitsInB) return digitsInA - digitsInB
  return a < b ? -1 : Number(a > b)
}

function countDigits(text: string, start: number): number {
  let end = start
  while (isDigit(text, end)) end++
  return end - start
}

const isDigit = (text: string, index: number): boolean => text.charAt(index) >= '0' && text.charAt(index) <= '9'
