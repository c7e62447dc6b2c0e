// Evaluates the shipped alert rules on given time series, with Prometheus' `promtool`.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { programPath } from '../servers/programs.js'

export const ALERT_RULES_PATH: string = fileURLToPath(new URL('../../monitoring/alerts.yaml', import.meta.url))

/**
 * The samples of each series, in the notation of `promtool`: `1x3` is `1 1 1 1`, `0+5x3` is `0 5 10 15`, `_x3` is three
 * missing samples, and `stale` ends the series.
 */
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
  const firing = 'ALERTS{alertstate="firing"}'
  const expr = sinceMinutes === 0 ? firing : `max_over_time(${firing}[${sinceMinutes}m])`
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

    const alerts = Array.from((stdout + stderr).matchAll(/\{[^{}]*alertname=[^{}]*\}/g), ([labels]) =>
      Object.fromEntries(Array.from(labels.matchAll(/(\w+)="([^"]*)"/g), ([, name, value]) => [name, value])),
    )
    if (status !== 0 && alerts.length === 0) throw new Error(`promtool failed: ${stdout}${stderr}`)
    return alerts
  } finally {
    rmSync(folder, { recursive: true })
  }
}
