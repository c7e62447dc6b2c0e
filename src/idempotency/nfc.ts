// Normalizes Unicode text to NFC. `String.normalize` sorts consecutive combining marks by insertion sort, which takes
// quadratic time. A request with a long sequence of marks would block the process. So this file sorts such a sequence
// before it calls `normalize`: insertion sort is fast on sorted input.

const LONG_RUN = /\p{M}{32}/u

/** Returns the same text as `text.normalize('NFC')`. */
export const toNfc = (text: string): string => (LONG_RUN.test(text) ? withSortedMarks(text) : text).normalize('NFC')

function withSortedMarks(text: string): string {
  const characters = [...text.replace(/\p{M}/gu, (mark) => mark.normalize('NFD'))]
  const ranks = ranksOf([...new Set(characters)].filter(isSortable))
  const byRank = (a: string, b: string): number => (ranks.get(a) ?? 0) - (ranks.get(b) ?? 0)
  let sorted = ''
  let run: string[] = []
  for (const character of [...characters, '']) {
    if (ranks.has(character)) run.push(character)
    else {
      sorted += run.sort(byRank).join('') + character
      run = []
    }
  }
  return sorted
}

/**
 * Whether mark `a` has a higher combining class than mark `b`. Unicode sorts marks by that class. JavaScript does not
 * expose the class, so this function checks whether `normalize` swaps the two marks.
 */
const isAbove = (a: string, b: string): boolean => (a + b).normalize('NFD') !== a + b

/** Whether the combining class is not 0. U+0334 has the lowest class above 0, and U+0345 the highest. */
const isSortable = (character: string): boolean =>
  /\p{M}/u.test(character) && (isAbove(character, '\u0334') || isAbove('\u0345', character))

/** Numbers marks in the order of their combining classes. Marks of one class get the same number. */
function ranksOf(marks: string[]): Map<string, number> {
  marks.sort((a, b) => Number(isAbove(a, b)) - Number(isAbove(b, a)))
  let rank = 0
  return new Map(marks.map((mark, i) => [mark, isAbove(mark, marks[i - 1] ?? mark) ? ++rank : rank]))
}
