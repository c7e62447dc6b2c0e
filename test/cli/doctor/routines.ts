// Reads what `doctor` says about stored routines, and runs the first half of the command that it advises.
import { execFileSync } from 'node:child_process'
import type { Finding } from '../../../src/cli/doctor/finding.js'
import { createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

export async function readRoutineFindings(url: string): Promise<{ code: number | null; findings: Finding[] }> {
  const { code, stdout } = await runCliInProcess(createWorkspace(), 'doctor', '--json', '--store', url)
  const { findings } = JSON.parse(stdout) as { findings: Finding[] }
  return { code, findings: findings.filter(({ what }) => what.startsWith('routines')) }
}

/** A real shell splits the advised `holdfast schema` command into its arguments. */
export async function readAdvisedSql(finding: Finding | undefined): Promise<string> {
  const [, words] = /run: holdfast (.*) \| /.exec(finding?.advice ?? '') ?? []
  const args = execFileSync('sh', ['-c', `printf '%s\\n' ${words}`], { encoding: 'utf8' })
  return (await runCliInProcess(createWorkspace(), ...args.trimEnd().split('\n'))).stdout
}
