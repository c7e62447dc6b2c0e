// Helpers for the tests of the wait after a restart.
import { readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { messageOf } from '../../../src/core/causes.js'
import type { AcquireRequest, LeaseStore } from '../../../src/protocol/contract.js'
import type { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { RECOVERY_TIMEOUT_MS } from './driver/recovery.js'
import { makeAcquireRequest, uniqueName } from './harness.js'

export async function restart(server: RedisServer): Promise<void> {
  await server.kill()
  await server.start()
}

/** Restarts the server as a container without a volume does: its append-only file is gone. */
export async function restartWithoutVolume(server: RedisServer): Promise<void> {
  await server.kill()
  // Redis 6 has one file, and later versions have a directory.
  const names = readdirSync(server.folder).filter((name) => name.startsWith('appendonly'))
  for (const name of names) rmSync(join(server.folder, name), { recursive: true })
  await server.start()
}

/** Repeats an acquire until the store has reconnected. The result is `withheld` if the store waits after a restart. */
export function acquireAfterOutage(store: LeaseStore, fields: Partial<AcquireRequest> = {}): Promise<string> {
  const request = { ...makeAcquireRequest(uniqueName(), 'a'), ...fields }
  const tryAcquire = () =>
    store.acquire(request).then(
      ({ is }) => is,
      (error) => (messageOf(error).includes('Redis has restarted') ? 'withheld' : undefined),
    )
  return waitUntil('a response', tryAcquire, RECOVERY_TIMEOUT_MS)
}
