// Pastes a printed command into a real shell.
import { execFileSync } from 'node:child_process'

/**
 * Returns the arguments that `holdfast` gets if `command` is pasted into `shell`. A shell function stands in for the
 * CLI, and prints each argument with a NUL after it.
 */
export const parseWithShell = (command: string, shell = 'bash'): string[] =>
  execFileSync(shell, ['-c', `holdfast() { printf '%s\\0' "$@"; }; ${command}`], { encoding: 'utf8' })
    .split('\0')
    .slice(0, -1)
