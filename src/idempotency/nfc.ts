// Normalizes Unicode text to NFC. `String.normalize` sorts consecutive combining marks by insertion sort, which takes
// quadratic time. A request with a long sequence of marks would block the process. So this file sorts such a sequence
// before it calls `normalize`: insertion sort is fast on sorted input.

const LONG_MARK_SEQUENCE = /\p{M}{32}/u

/** Combining marks begin at U+0300, and normalization changes no text that consists of lower code points. */
const MAY_CHANGE = /[\u0300-\uffff]/

/** Returns the same text as `text.normalize('NFC')`. */
export function toNfc(text: string): string {
  if (!MAY_CHANGE.test(text)) return text
  return (LONG_MARK_SEQUENCE.test(text) ? withSortedMarks(text) : text).normalize('NFC')
}

function withSortedMarks(text: string): string {
  const characters = [...text.replace(/\p{M}/gu, (mark) => mark.normalize('NFD'))]
  const ranks = rankByCombiningClass([...new Set(characters)].filter(isSortable))
  const byRank = (a: string, b: string): number => (ranks.get(a) ?? 0) - (ranks.get(b) ?? 0)

  let sortedText = ''
  let pendingMarks: string[] = []
  // The empty string at the end flushes the last sequence of marks.
  for (const character of [...characters, '']) {
    if (ranks.has(character)) pendingMarks.push(character)
    else {
      sortedText += pendingMarks.sort(byRank).join('') + character
      pendingMarks = []
    }
  }
  return sortedText
}

/**
 * Unicode sorts marks by their combining class. JavaScript does not expose the class, so this function checks whether
 * `normalize` swaps the two marks.
 */
const hasHigherClass = (a: string, b: string): boolean => (a + b).normalize('NFD') !== a + b

/** Whether the combining class is not 0. U+0334 has the lowest class above 0, and U+0345 the highest. */
const isSortable = (character: string): boolean =>
  /\p{M}/u.test(character) && (hasHigherClass(character, '\u0334') || hasHigherClass('\u0345', character))

/** Numbers marks in the order of their combining classes. Marks of one class get the same number. */
function rankByCombiningClass(marks: string[]): Map<string, number> {
  marks.sort((a, b) => Number(hasHigherClass(a, b)) - Number(hasHigherClass(b, a)))

  const ranks = new Map<string, number>()
  let rank = 0
  for (const [i, mark] of marks.entries()) {
    const previousMark = marks[i - 1] ?? mark
    if (hasHigherClass(mark, previousMark)) rank++
    ranks.set(mark, rank)
  }
  return ranks
}
