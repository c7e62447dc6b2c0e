// Pastes a printed command into a real shell.
import { execFileSync } from 'node:child_process'

/** The arguments that `shell` passes on if `command` is pasted into it. */
export const parseWithShell = (command: string, shell = 'bash'): string[] =>
  execFileSync(shell, ['-c', `holdfast() { printf '%s\\0' "$@"; }; ${command}`], { encoding: 'utf8' })
    .split('\0')
    .slice(0, -1)
