// Wraps `doctor`'s report to the width of the terminal. In a pipe nothing is wrapped, so that `grep` finds whole
// findings.
import { COLUMN_GAP, columnWidths } from './text.js'

const INDENT = '  '
/** A narrower column is harder to read than a line that overflows. */
const WIDTH_MIN = 20
/** The position after a space or a comma, unless a space follows. */
const BREAK_POINT = /(?<=[ ,])(?! )/

const terminalWidth = (): number => process.stdout.columns || Number.POSITIVE_INFINITY

/** A word that is longer than `width`, such as a URL, stays whole. */
function wrapLines(text: string, width: number): string[] {
  const lines: string[] = []
  let line = ''
  for (const word of text.split(BREAK_POINT)) {
    if (line !== '' && (line + word).trimEnd().length > Math.max(width, WIDTH_MIN)) {
      lines.push(line.trimEnd())
      line = ''
    }
    line += word
  }
  return [...lines, line]
}

/** Wraps with a hanging indent. The text after "run: " is a command to copy, so it stays on one line. */
export function wrapParagraph(text: string, width: number = terminalWidth()): string {
  if (text.length <= width) return `${text}\n`
  const [, prose = text, ...command] = /^(.*? run:) (.*)$/.exec(text) ?? []
  return `${[...wrapLines(prose, width - INDENT.length), ...command].join(`\n${INDENT}`)}\n`
}

/** Each additional line of a wrapped cell becomes a row of its own. */
export function wrapColumn(
  title: string,
  heading: readonly string[],
  rows: readonly (readonly string[])[],
): string[][] {
  const column = heading.indexOf(title)
  const otherWidths = columnWidths(heading, rows).filter((_, i) => i !== column)
  const width = otherWidths.reduce((remaining, other) => remaining - other - COLUMN_GAP.length, terminalWidth())
  return rows.flatMap((row) =>
    wrapLines(row[column] ?? '', width).map((line, lineIndex) => {
      const otherCells = lineIndex === 0 ? row : row.map(() => '')
      return otherCells.map((cell, i) => (i === column ? line : cell))
    }),
  )
}
