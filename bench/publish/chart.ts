// Draws the chart in bench/README.md, which compares the lock libraries on a local Redis. It is an SVG with a light
// and a dark scheme.
import { HOLDFAST, MANY, ONE } from '../harness/benchmark.js'
import type { Figure, Result } from '../harness/result.js'

export const CHART_TITLE = 'Locks in Redis: throughput relative to plain commands'
const COLUMNS = [ONE.title, MANY.title]

const MARGIN = 20
const TOP = 88
const LABEL_WIDTH = 240
const PANEL_WIDTH = 270
const PANEL_GAP = 30
const ROW_HEIGHT = 19
const BAR_HEIGHT = 12
const WIDTH = 2 * MARGIN + LABEL_WIDTH + 2 * PANEL_WIDTH + PANEL_GAP

// The background is painted, since the page's theme can differ from the system's.
const STYLE = `svg { --paper: #ffffff; --ink: #1f2328; --grid: #d1d9e0; --own: #0969da; --other: #9ea7b1 }
@media (prefers-color-scheme: dark) { svg { --paper: #0d1117; --ink: #e6edf3; --grid: #30363d; --own: #4493f8; --other: #656c76 } }
text { font: 13px system-ui, sans-serif; fill: var(--ink) }
.bold { font-weight: 600 } .paper { fill: var(--paper) } .own { fill: var(--own) } .other { fill: var(--other) }
.grid { stroke: var(--grid) } .range { stroke: var(--ink) } .baseline { stroke: var(--ink); stroke-dasharray: 3 3 }`

/** Returns undefined if the `redis` benchmark has no stored result. */
export function chart(results: readonly Result[]): string | undefined {
  const figures = results.find(({ bench }) => bench === 'redis')?.figures.filter(({ unit }) => unit === '×')
  if (figures === undefined) return undefined

  // Both panels have one scale, which ends at a multiple of 0.5.
  const axisMax = Math.ceil(2 * Math.max(1, ...figures.map(({ max }) => max))) / 2
  const parts = [
    text(MARGIN, 28, CHART_TITLE, 'class="bold"'),
    text(MARGIN, 47, 'Longer is faster. The dashed line is the plain commands; a whisker is the range of the rounds.'),
  ]

  const rows = [...new Set(figures.map(({ row }) => row))]
  parts.push(text(MARGIN, TOP - 8, 'Local server', 'class="bold"'))
  for (const [i, row] of rows.entries()) {
    parts.push(text(MARGIN + LABEL_WIDTH - 10, TOP + i * ROW_HEIGHT + 14, row, 'text-anchor="end"'))
  }

  for (const [i, column] of COLUMNS.entries()) {
    const left = MARGIN + LABEL_WIDTH + i * (PANEL_WIDTH + PANEL_GAP)
    const bars = rows.map((row) => figures.find((figure) => figure.row === row && figure.column === column))
    parts.push(text(left, TOP - 8, column, 'class="bold"'), ...drawPanel(left, axisMax, bars))
  }

  const height = TOP + rows.length * ROW_HEIGHT + 32
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${WIDTH} ${height}" width="${WIDTH}" height="${height}" role="img">
<title>${CHART_TITLE}</title>
<style>${STYLE}</style>
<rect class="paper" width="${WIDTH}" height="${height}" rx="6"/>
${parts.join('\n')}
</svg>
`
}

function drawPanel(left: number, axisMax: number, bars: readonly (Figure | undefined)[]): string[] {
  const toX = (value: number) => Math.round(left + (PANEL_WIDTH * value) / axisMax)
  const bottom = TOP + bars.length * ROW_HEIGHT
  const parts: string[] = []

  for (let tick = 0; tick <= axisMax; tick += axisMax > 3 ? 1 : 0.5) {
    parts.push(line('grid', toX(tick), TOP, toX(tick), bottom))
    parts.push(text(toX(tick), bottom + 15, `${tick}×`, 'text-anchor="middle"'))
  }

  for (const [i, bar] of bars.entries()) {
    if (bar === undefined) continue
    const y = TOP + i * ROW_HEIGHT + 10
    const size = `width="${toX(bar.median) - left}" height="${BAR_HEIGHT}"`
    const kind = bar.row.startsWith(HOLDFAST) ? 'own' : 'other'
    parts.push(`<rect class="${kind}" x="${left}" y="${y - BAR_HEIGHT / 2}" ${size}/>`)
    parts.push(line('range', toX(bar.min), y, toX(bar.max), y))
  }
  return [...parts, line('baseline', toX(1), TOP, toX(1), bottom)]
}

const line = (kind: string, x1: number, y1: number, x2: number, y2: number) =>
  `<line class="${kind}" x1="${x1}" y1="${y1}" x2="${x2}" y2="${y2}"/>`

const text = (x: number, y: number, content: string, attributes = '') =>
  `<text x="${x}" y="${y}"${attributes && ` ${attributes}`}>${content.replaceAll('&', '&amp;').replaceAll('<', '&lt;')}</text>`
