// Replaces `process.stdout` and `process.stderr` with streams that neither block this process nor change a shared pipe.
//
// Node makes a pipe non-blocking when any code first reads one of those properties, as several database clients do. That
// setting applies to every process that shares the pipe, so their writes fail whenever it is full. Setting it back would
// leave a moment in which they fail, and a full pipe would then block this process's renewals and signals.
import { fstatSync, write } from 'node:fs'
import { Writable } from 'node:stream'

const DESCRIPTORS = { stdout: 1, stderr: 2 } as const

/** How soon a write is repeated if the pipe is full, and another process has made it non-blocking. */
const RETRY_MS = 25

/** Call this before anything uses the streams. Terminals and files keep Node's streams. */
export function leavePipesBlocking(): void {
  for (const name of ['stdout', 'stderr'] as const) {
    // Without `bigint`, the result stays in a buffer that Node's `realpathSync` reads too. If it describes a pipe, Node
    // stops resolving symbolic links, and a linked database client cannot find its dependencies.
    const stats = fstatSync(DESCRIPTORS[name], { bigint: true })
    if (stats.isFIFO() || stats.isSocket()) writeInBackground(name)
  }
}

/** Replaces the stream with one that writes in Node's thread pool. If the reader has gone, the text is dropped. */
export function writeInBackground(name: keyof typeof DESCRIPTORS): void {
  const fd = DESCRIPTORS[name]
  const stream = Object.assign(new Writable({ write: (bytes, _, done) => writeAll(fd, bytes, done) }), { fd })
  Object.defineProperty(process, name, { configurable: true, enumerable: true, get: () => stream })
}

function writeAll(fd: number, bytes: Buffer, done: () => void): void {
  if (bytes.length === 0) return void done()
  write(fd, bytes, (error, count) => {
    if (error === null) writeAll(fd, bytes.subarray(count), done)
    else if (error.code === 'EAGAIN') setTimeout(writeAll, RETRY_MS, fd, bytes, done)
    else done()
  })
}
