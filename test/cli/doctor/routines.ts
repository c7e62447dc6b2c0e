// Reads what `doctor` says about stored routines, and gets the SQL that it advises the user to install.
import { execFileSync } from 'node:child_process'
import type { Finding } from '../../../src/cli/doctor/finding.js'
import { createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

export async function readRoutineFindings(url: string): Promise<{ code: number | null; findings: Finding[] }> {
  const { code, stdout } = await runCliInProcess(createWorkspace(), 'doctor', '--json', '--store', url)
  const { findings } = JSON.parse(stdout) as { findings: Finding[] }
  return { code, findings: findings.filter(({ what }) => what.startsWith('routines')) }
}

/** Runs the `holdfast schema` command before the pipe in a finding's advice. A real shell splits its arguments. */
export async function readAdvisedSql(finding: Finding | undefined): Promise<string> {
  const [, commandLine] = /run: holdfast (.*) \| /.exec(finding?.advice ?? '') ?? []
  const args = execFileSync('sh', ['-c', `printf '%s\\n' ${commandLine}`], { encoding: 'utf8' })
  return (await runCliInProcess(createWorkspace(), ...args.trimEnd().split('\n'))).stdout
}
