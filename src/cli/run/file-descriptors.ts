// Holdfast can inherit file descriptors besides stdin, stdout and stderr, such as the lock of `flock` or the job server
// of `make`. The user's command must inherit these descriptors too. Node closes them in a child process unless the
// option `stdio` lists them, so this file finds them and builds that option.
import { existsSync, readdirSync, readlinkSync } from 'node:fs'
import { IS_BUN_OR_DENO } from './runtime.js'

/**
 * Lists the inherited descriptors (Linux only). Call this function before the process opens any file.
 *
 * Node has descriptors of its own, which must be left out. The first one that Node opens is an epoll instance, so every
 * descriptor with a lower number is inherited. From that number on, two kinds are taken to be Node's: anonymous inodes,
 * and pipes with both ends in this process. A copy of a pipe after a gap, as in `5>&1`, looks the same, so the command
 * gets "Bad file descriptor". Numbering the descriptors consecutively from 3 avoids that.
 */
export function listInheritedDescriptors(): number[] {
  // Without --allow-all, Deno throws for /proc, which would crash the CLI before it can ask for Node.
  if (IS_BUN_OR_DENO || !existsSync('/proc/self/fd')) return []

  const targetByFd = new Map<number, string>()
  for (const name of readdirSync('/proc/self/fd')) {
    try {
      targetByFd.set(Number(name), readlinkSync(`/proc/self/fd/${name}`))
    } catch {
      // The list includes the descriptor that `readdirSync` itself used, which is already closed.
    }
  }

  const targets = [...targetByFd.values()]
  const firstNodeFd = Math.min(
    ...[...targetByFd.keys()].filter((fd) => targetByFd.get(fd) === 'anon_inode:[eventpoll]'),
  )
  const belongsToNode = (target: string) =>
    target.startsWith('anon_inode:') ||
    (target.startsWith('pipe:') && targets.indexOf(target) !== targets.lastIndexOf(target))
  return [...targetByFd]
    .filter(([fd, target]) => fd > 2 && (fd < firstNodeFd || !belongsToNode(target)))
    .map(([fd]) => fd)
}

export function buildStdioOption(descriptors: readonly number[]): (number | 'ignore' | 'ipc')[] {
  const inherited = new Set([0, 1, 2, ...descriptors])
  return Array.from({ length: Math.max(...inherited) + 1 }, (_, fd) => (inherited.has(fd) ? fd : 'ignore'))
}
