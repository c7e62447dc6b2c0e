// Formats a result as Markdown tables, for the terminal and the docs.
import { ROUNDS_MANY } from './benchmark.js'
import { formatSpread } from './numbers.js'
import type { Figure, Measured } from './result.js'
import { isWinner } from './winner.js'

/** Follows the figure of a library that ran on an auto-pipelined client. */
const PIPELINED_MARK = '†'

export function table(measured: Measured): string {
  const { figures, notes, rounds } = measured
  const titles = [...new Set(figures.map((figure) => figure.table))]
  const methodNotes = rounds >= ROUNDS_MANY ? [rangeNote(rounds)] : []
  return [...titles.map((title) => formatTable(title, measured)), ...methodNotes, ...notes].join('\n\n')
}

function formatTable(title: string | undefined, measured: Measured): string {
  const figures = measured.figures.filter((figure) => figure.table === title)
  const rows = [...new Set(figures.map(({ row }) => row))]
  const columns = [...new Set(figures.map(({ column }) => column))]
  const cellAt = (row: string, column: string) => {
    const found = figures.find((figure) => figure.row === row && figure.column === column)
    return found === undefined ? '' : formatCell(found, measured)
  }
  const lines = rows.map((row) => [row, ...columns.map((column) => cellAt(row, column))])
  return markdownTable([title ?? '', ...columns], lines)
}

/** Formats a table with aligned columns. */
export function markdownTable(headings: readonly string[], lines: readonly (readonly string[])[]): string {
  const widths = headings.map((_, i) => Math.max(3, ...[headings, ...lines].map((line) => line[i]?.length ?? 0)))
  const line = (cells: readonly string[]) => `| ${cells.map((text, i) => text.padEnd(widths[i] ?? 0)).join(' | ')} |`
  return [headings, widths.map((width) => '-'.repeat(width)), ...lines].map(line).join('\n')
}

/** Formats a figure with its range, in bold if it wins. */
export function formatCell(figure: Figure, measured: Measured, unit: string = figure.unit): string {
  const { median, min, max } = formatSpread(figure)
  const text = `${median}${unit}${unit !== '/s' && min !== max ? ` (${min}–${max})` : ''}`
  const marked = isWinner(figure, measured) ? `**${text} ${unit === '×' ? 'faster' : 'better'}**` : text
  return figure.isPipelined ? `${marked} ${PIPELINED_MARK}` : marked
}

/** Explains the ranges in brackets. */
export const rangeNote = (rounds: number): string =>
  `Brackets give the ${rounds >= ROUNDS_MANY ? 'middle half' : 'lowest and the highest'} of ${rounds} rounds.`
