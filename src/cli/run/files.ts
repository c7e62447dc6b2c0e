// Passes inherited file descriptors above stderr on to the command, such as the lock of `flock` or the job server of
// `make`. Node closes them in a child unless they are listed in `stdio`.
import { existsSync, readdirSync, readlinkSync } from 'node:fs'

/**
 * Lists the inherited descriptors (Linux only). Call it before this process opens a file. Node's own descriptors are
 * excluded. Node opens an epoll instance first, so all lower descriptors are inherited. A higher descriptor counts as
 * Node's if it is an anonymous inode, or a pipe with both ends in this process.
 */
export function inheritedFiles(): number[] {
  if (!existsSync('/proc/self/fd')) return []
  const open = new Map<number, string>()
  for (const name of readdirSync('/proc/self/fd')) {
    try {
      open.set(Number(name), readlinkSync(`/proc/self/fd/${name}`))
    } catch {
      // This was the descriptor of the directory listing.
    }
  }
  const targets = [...open.values()]
  const first = Math.min(...[...open.keys()].filter((fd) => open.get(fd) === 'anon_inode:[eventpoll]'))
  const isOfNode = (target: string) =>
    target.startsWith('anon_inode:') ||
    (target.startsWith('pipe:') && targets.indexOf(target) !== targets.lastIndexOf(target))
  return [...open].filter(([fd, target]) => fd > 2 && (fd < first || !isOfNode(target))).map(([fd]) => fd)
}

/** Returns the `stdio` option for a child that inherits the standard streams and these descriptors. */
export function stdioWith(files: readonly number[]): (number | 'ignore' | 'ipc')[] {
  const inherited = new Set([0, 1, 2, ...files])
  return Array.from({ length: Math.max(...inherited) + 1 }, (_, fd) => (inherited.has(fd) ? fd : 'ignore'))
}
