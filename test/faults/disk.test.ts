// When the disk of a SQLite store is full, the error must name the cause, holders must stop in time, and the store must
// recover when there is space again. The test uses a file size limit, and also a small tmpfs if it may mount one. Both
// cause real errors of the operating system.
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { programPath } from '../servers/programs.js'
import { pollRapidlyUntil } from '../servers/waiting.js'
import { addCleanup, createTempFolder, startProgram } from './harness.js'

const TTL_MS = 1_500

/** A way to make the writes of a process fail for lack of space. */
interface Disk {
  readonly name: string
  readonly expectedMessage: RegExp
  /** Returns the folder for the store's file. */
  prepareFolder(tempFolder: string): string
  fill(folder: string, pid: number): void
  free(folder: string, pid: number): void
}

const fileSizeLimit: Disk = {
  name: 'a file size limit',
  expectedMessage: /leases\.db failed: check the disk/,
  prepareFolder: (tempFolder) => tempFolder,
  fill: (_, pid) => void execFileSync(programPath('prlimit'), ['--pid', String(pid), '--fsize=1:']),
  free: (_, pid) => void execFileSync(programPath('prlimit'), ['--pid', String(pid), '--fsize=unlimited:']),
}

const smallTmpfs: Disk = {
  name: 'a full tmpfs of 512 KiB',
  expectedMessage: /no space is left for .*leases\.db/,
  prepareFolder(tempFolder) {
    const folder = join(tempFolder, 'disk')
    mkdirSync(folder)
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=512k', 'tmpfs', folder])
    addCleanup(() => execFileSync('umount', ['-l', folder]))
    return folder
  },
  fill(folder) {
    // Each file takes one page, so that the last free page is used up too.
    for (let i = 0; ; i++) {
      try {
        writeFileSync(join(folder, `ballast-${i}`), Buffer.alloc(4096))
      } catch {
        return
      }
    }
  },
  free(folder) {
    // 512 KiB hold at most 128 of these files.
    for (let i = 0; i < 200; i++) rmSync(join(folder, `ballast-${i}`), { force: true })
  },
}

function mayMountTmpfs(): boolean {
  return spawnSync('unshare', ['-m', 'mount', '-t', 'tmpfs', 'tmpfs', '/mnt']).status === 0
}

async function repeatUntilFailure<Reply extends { is?: unknown }>(request: () => Promise<Reply>): Promise<Reply> {
  for (let i = 0; i < 1_000; i++) {
    const reply = await request()
    if (reply.is === 'failed') return reply
  }
  throw new Error('the disk is not full')
}

describe('a full disk', () => {
  for (const disk of mayMountTmpfs() ? [fileSizeLimit, smallTmpfs] : [fileSizeLimit]) {
    it(`with ${disk.name}, the error names the cause, a lease is lost at its deadline, and the store recovers`, async () => {
      const tempFolder = createTempFolder()
      const storeFolder = disk.prepareFolder(tempFolder)
      const storePath = join(storeFolder, 'leases.db')
      const holder = await startProgram('holder', [storePath, join(tempFolder, 'app.db'), 'holder'])
      const grantBefore = await holder.request('acquire', { key: 'kept', ttlMs: TTL_MS, waitMs: 20_000 })
      expect(grantBefore.is).toBe('granted')

      disk.fill(storeFolder, holder.pid)
      // Space in the write-ahead log can be reused, so some writes may succeed before one fails.
      const failure = await repeatUntilFailure(() =>
        holder.request('acquire', { key: `k${Math.random()}`, ttlMs: 600_000 }),
      )
      expect(failure).toMatchObject({ is: 'failed', code: 'STORE_ERROR' })
      expect(failure.message).toMatch(disk.expectedMessage)

      await pollRapidlyUntil('the lease that cannot be renewed is lost', () =>
        holder.output.some(({ lost, token }) => lost === 'deadline' && token === grantBefore.token),
      )
      expect(await holder.request('check', { key: 'kept' })).toMatchObject({ held: false })
      expect(holder.exit).toBe(undefined)

      disk.free(storeFolder, holder.pid)
      const grantAfter = await holder.request('acquire', { key: 'kept', ttlMs: 600_000, waitMs: 20_000 })
      expect(grantAfter.is).toBe('granted')
      expect(grantAfter.token).toBeGreaterThan(Number(grantBefore.token))
      expect(holder.stderr).toBe('')

      holder.send('exit')
      expect(await holder.exited).toEqual({ code: 0, signal: null })
      const db = new Database(storePath)
      expect(db.prepare('PRAGMA integrity_check').all()).toEqual([{ integrity_check: 'ok' }])
      db.close()
    })
  }
})
