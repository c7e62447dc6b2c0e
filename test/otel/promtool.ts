// Gives series to `promtool`, which evaluates the alerts as they are shipped.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { programPath } from '../servers/programs.js'

export const ALERT_RULES_PATH: string = fileURLToPath(new URL('../../monitoring/alerts.yaml', import.meta.url))

/** The values of each series, in the notation of `promtool`. */
export type Series = Record<string, string>

/**
 * Returns the labels of the alerts that fire at `minute` or in the `sinceMinutes` before it. `promtool` prints a result
 * only if it differs from the expected one, so this function expects none.
 */
export function findFiringAlerts(
  series: Series,
  minute: number,
  { sinceMinutes = 0, interval = '1m' } = {},
): Record<string, string>[] {
  const alerts = 'ALERTS{alertstate="firing"}'
  const expr = sinceMinutes === 0 ? alerts : `max_over_time(${alerts}[${sinceMinutes}m])`
  const test = {
    interval,
    input_series: Object.entries(series).map(([name, values]) => ({ series: name, values })),
    promql_expr_test: [{ expr, eval_time: `${minute}m`, exp_samples: [] }],
  }
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-rules-'))
  try {
    const file = join(folder, 'test.yaml')
    writeFileSync(file, JSON.stringify({ rule_files: [ALERT_RULES_PATH], tests: [test] }))
    const { status, stdout, stderr } = spawnSync(programPath('promtool'), ['test', 'rules', file], { encoding: 'utf8' })
    const found = Array.from((stdout + stderr).matchAll(/\{[^{}]*alertname=[^{}]*\}/g), ([labels]) =>
      Object.fromEntries(Array.from(labels.matchAll(/(\w+)="([^"]*)"/g), ([, name, value]) => [name, value])),
    )
    if (status !== 0 && found.length === 0) throw new Error(`promtool failed: ${stdout}${stderr}`)
    return found
  } finally {
    rmSync(folder, { recursive: true })
  }
}
