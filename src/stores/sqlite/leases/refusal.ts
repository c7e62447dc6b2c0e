// Finds out why an SQLite file that can be read would refuse a lock: another process keeps its write lock, the file is
// read-only, or the disk is full.
import fs from 'node:fs'
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import { errorCodeOf } from '../driver/failure.js'
import type { WriteQueue } from '../driver/write-queue.js'

const WRITE_BITS = 0o222

export async function findRefusal(
  writeQueue: WriteQueue,
  path: string,
  call: CallOptions | undefined,
): Promise<string | undefined> {
  await writeQueue.read((connection) => connection.nowMs(), call)

  try {
    // The statement matches no row, so the commit writes nothing.
    await writeQueue.write({ run: (connection) => connection.write('DELETE FROM holdfast_file WHERE 0') }, call)
  } catch (error) {
    if (!(error instanceof StoreError)) throw error
    // This process may only read the file, while other users can write it.
    const isDenied = errorCodeOf(error.cause) === 'READONLY' && (fs.statSync(path).mode & WRITE_BITS) !== 0
    if (!isDenied) return error.message
  }
  return isDiskFull(path) ? `no space is left for ${path}: free some disk space` : undefined
}

function isDiskFull(path: string): boolean {
  try {
    const { blocks, bfree, bavail } = fs.statfsSync(path)
    // Some free blocks are reserved for root.
    return blocks > 0 && (process.getuid?.() === 0 ? bfree : bavail) === 0
  } catch {
    return false // Some runtimes and permission models do not offer `statfs`.
  }
}
