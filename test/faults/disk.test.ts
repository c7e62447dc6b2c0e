// On a full disk the error names the cause, holders stop in time, and the store recovers when there is space again.
// Where mounting a small disk is not allowed, a file size limit is used. Both cause real errors of the system.
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync as Database } from '@photostructure/sqlite'
import { describe, expect, it } from 'vitest'
import { programPath } from '../servers/programs.js'
import { pollRapidlyUntil } from '../servers/waiting.js'
import { addCleanup, createTempFolder, startProgram } from './harness.js'

const TTL_MS = 1_500

interface Disk {
  readonly name: string
  /** The expected error message. */
  readonly says: RegExp
  /** Makes a place for the file. */
  make(home: string): string
  fill(place: string, pid: number): void
  free(place: string, pid: number): void
}

const limit: Disk = {
  name: 'a limit on the size of files',
  says: /leases\.db failed: check the disk/,
  make: (home) => home,
  fill: (_, pid) => void execFileSync(programPath('prlimit'), ['--pid', String(pid), '--fsize=1:']),
  free: (_, pid) => void execFileSync(programPath('prlimit'), ['--pid', String(pid), '--fsize=unlimited:']),
}

const mounted: Disk = {
  name: 'a disk of 512 KiB that is full',
  says: /no space is left for .*leases\.db/,
  make(home) {
    const place = join(home, 'disk')
    mkdirSync(place)
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=512k', 'tmpfs', place])
    addCleanup(() => execFileSync('umount', ['-l', place]))
    return place
  },
  fill(place) {
    // In pieces, so that the last free page goes too.
    for (let i = 0; ; i++) {
      try {
        writeFileSync(join(place, `ballast-${i}`), Buffer.alloc(4096))
      } catch {
        return
      }
    }
  },
  free(place) {
    for (let i = 0; i < 200; i++) rmSync(join(place, `ballast-${i}`), { force: true })
  },
}

/** Whether this user may mount. */
function mayMount(): boolean {
  return spawnSync('unshare', ['-m', 'mount', '-t', 'tmpfs', 'tmpfs', '/mnt']).status === 0
}

describe('a full disk', () => {
  for (const disk of mayMount() ? [limit, mounted] : [limit]) {
    it(`${disk.name}: StoreError says it, held leases end in time, the same store works afterwards`, async () => {
      const home = createTempFolder()
      const place = disk.make(home)
      const holder = await startProgram('holder', [join(place, 'leases.db'), join(home, 'app.db'), 'holder'])
      const kept = await holder.request('acquire', { key: 'kept', ttlMs: TTL_MS, waitMs: 20_000 })
      expect(kept.is).toBe('granted')

      disk.fill(place, holder.pid)
      // Space in the write-ahead log can be reused, so some writes may succeed before one fails.
      const refused = await waitForRefusal(() =>
        holder.request('acquire', { key: `k${Math.random()}`, ttlMs: 600_000 }),
      )
      expect(refused).toMatchObject({ is: 'failed', code: 'STORE_ERROR' })
      expect(refused.message).toMatch(disk.says)
      await pollRapidlyUntil('the lease that cannot be renewed is lost', () =>
        holder.output.some(({ lost, token }) => lost === 'deadline' && token === kept.token),
      )
      expect(await holder.request('check', { key: 'kept' })).toMatchObject({ held: false })
      expect(holder.exit).toBe(undefined)

      disk.free(place, holder.pid)
      const again = await holder.request('acquire', { key: 'kept', ttlMs: 600_000, waitMs: 20_000 })
      expect(again.is).toBe('granted')
      expect(again.token).toBeGreaterThan(Number(kept.token))
      expect(holder.stderr).toBe('')
      holder.send('exit')
      expect(await holder.exited).toEqual({ code: 0, signal: null })
      const db = new Database(join(place, 'leases.db'))
      expect(db.prepare('PRAGMA integrity_check').all()).toEqual([{ integrity_check: 'ok' }])
      db.close()
    })
  }
})

async function waitForRefusal<Answer extends { is?: unknown }>(ask: () => Promise<Answer>): Promise<Answer> {
  for (let i = 0; i < 1_000; i++) {
    const answer = await ask()
    if (answer.is === 'failed') return answer
  }
  throw new Error('the disk is not full')
}
