// `promtool test rules` on the alerts as they are shipped, with series of one sample a minute.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, it, onTestFinished } from 'vitest'
import { programPath } from '../servers/programs.js'

const RULES = fileURLToPath(new URL('../../monitoring/alerts.yaml', import.meta.url))
const ALERTS = {
  HoldfastNoLeader: ['No leader', 'critical'],
  HoldfastKeyStuck: ['Key stuck', 'critical'],
  HoldfastRunMissed: ['Run missed', 'warning'],
  HoldfastLeaderKeepsChanging: ['Leader keeps changing', 'warning'],
  HoldfastRenewalsLate: ['Renewals late', 'warning'],
} as const

/** At `minute`, only the alert `fires` is firing. `$` in a name stands for the unit that the Collector adds. */
const CASES: { minute: number; fires?: keyof typeof ALERTS; series: Record<string, string> }[] = [
  {
    minute: 20,
    series: {
      'lease_held{holdfast_kind="leader",instance="a"': '1x10 0x10',
      'lease_held{holdfast_kind="leader",instance="b"': '0x11 1x10',
      'lease_waiting{holdfast_kind="leader"': '1x20',
      'lease_waiting{holdfast_kind="lease"': '3x20',
      'lease_wait_duration$_count{holdfast_kind="lease"': '0+100x20',
      'lease_wait_duration$_count{error_type="LEASE_HELD"': '0+4x20',
      'lease_hold_duration$_count{holdfast_kind="leader"': '0x10 5x10',
      'lease_hold_duration$_count{holdfast_kind="lease"': '0+100x20',
      'lease_renewal_remaining_bucket{le="0.25"': '0x15 2x5',
      'schedule_skips_total{error_type="too-late"': '0x20',
      'schedule_skips_total{error_type="still-running"': '0+1x20',
    },
  },
  { minute: 6, series: { 'lease_held{holdfast_kind="leader"': '1x2 0x10' } },
  { minute: 9, fires: 'HoldfastNoLeader', series: { 'lease_held{holdfast_kind="leader"': '1x2 0x10' } },
  {
    minute: 15,
    fires: 'HoldfastKeyStuck',
    series: {
      'lease_wait_duration$_count{holdfast_kind="lease"': '0+100x20',
      'lease_wait_duration$_count{error_type="LEASE_HELD"': '0+6x20',
    },
  },
  { minute: 15, fires: 'HoldfastKeyStuck', series: { 'lease_waiting{holdfast_kind="lease"': '1x20' } },
  { minute: 75, fires: 'HoldfastRunMissed', series: { 'schedule_skips_total{error_type="too-late"': '0x70 1x10' } },
  { minute: 5, fires: 'HoldfastRunMissed', series: { 'schedule_skips_total{error_type="too-late"': '1x80' } },
  { minute: 75, series: { 'schedule_skips_total{error_type="too-late"': '1x80' } },
  {
    minute: 15,
    fires: 'HoldfastLeaderKeepsChanging',
    series: { 'lease_hold_duration$_count{holdfast_kind="leader"': '0x10 6x10' },
  },
  { minute: 15, fires: 'HoldfastRenewalsLate', series: { 'lease_renewal_remaining_bucket{le="0.25"': '0x10 4x10' } },
]

const anchorOf = (problem: string): string => problem.toLowerCase().replaceAll(' ', '-')

it.each(['', '_seconds'])('each problem fires its alert and no other, with the unit "%s" in names', (unit) => {
  const tests = CASES.map(({ minute, fires, series }) => ({
    interval: '1m',
    input_series: Object.entries(series).map(([name, values]) => ({
      series: `holdfast_${name.replace('$', unit)},holdfast_group="mail"}`,
      values,
    })),
    alert_rule_test: Object.entries(ALERTS).map(([alertname, [problem, severity]]) => {
      const annotations = { summary: `${problem}: mail`, runbook: `docs/guides/operations.md#${anchorOf(problem)}` }
      const alert = { exp_labels: { holdfast_group: 'mail', severity }, exp_annotations: annotations }
      return { alertname, eval_time: `${minute}m`, exp_alerts: alertname === fires ? [alert] : [] }
    }),
  }))
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-rules-'))
  onTestFinished(() => rmSync(folder, { recursive: true }))
  const file = join(folder, 'test.yaml')
  writeFileSync(file, JSON.stringify({ rule_files: [RULES], tests }))
  const { status, stdout, stderr } = spawnSync(programPath('promtool'), ['test', 'rules', file], { encoding: 'utf8' })
  expect(status, stdout + stderr).toBe(0)
})

it('the guide has a section for each alert', () => {
  const guide = readFileSync(new URL('../../docs/guides/operations.md', import.meta.url), 'utf8')
  for (const [problem] of Object.values(ALERTS)) expect(guide).toContain(`### ${problem}\n`)
})
