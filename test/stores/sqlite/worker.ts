// The child process of leases/processes.test.ts. It runs one of the jobs below on a shared file, and prints the results
// as JSON lines.
import { closeSync, existsSync, openSync, unlinkSync } from 'node:fs'
import { StoreError } from '../../../src/core/errors.js'
import { systemRandom } from '../../../src/core/random.js'
import { type SqliteStore, sqliteStore } from '../../../src/stores/sqlite/index.js'
import { type DriverName, loadDriver } from './drivers.js'

export interface WorkerTask {
  readonly driver: DriverName
  readonly path: string
  readonly job: 'open' | 'contend' | 'write' | 'end' | 'unwritable'
  readonly name: string
  readonly rounds: number
}

const task: WorkerTask = JSON.parse(process.argv[2] ?? '')
const print = (value: unknown) => process.stdout.write(`${JSON.stringify(value)}\n`)
const makeRequest = (key: string) => ({ key, claim: systemRandom.claim(), holder: task.name, ttlMs: 30_000 })

/** Waits in the queue of the store until the key is granted. */
async function acquireWhenFree(store: SqliteStore, key: string) {
  const request = { ...makeRequest(key), queue: { pollMs: 1_000 } }
  while (true) {
    const answer = await store.acquire(request)
    if (answer.is === 'granted') return { key, claim: request.claim, holder: task.name, token: answer.token }

    const timeout = AbortSignal.timeout(Math.min(answer.remainingMs, 400))
    for await (const _ of store.watch(key, { claim: request.claim, signal: timeout })) break
  }
}

const jobs = {
  /** Opens the store and acquires its own key. Several workers do so concurrently on a file that does not exist yet. */
  async open() {
    const store = sqliteStore({ path: task.path, Database })
    print((await store.acquire(makeRequest(task.name))).is)
    await store.close()
  },

  /**
   * Acquires and releases the same key repeatedly. Each holder creates a marker file, so an existing marker or a failed
   * renewal counts as an overlap of two holders.
   */
  async contend() {
    const store = sqliteStore({ path: task.path, Database })
    const marker = `${task.path}.marker`
    let overlaps = 0
    const tokens: number[] = []

    for (let round = 0; round < task.rounds; round++) {
      const grant = await acquireWhenFree(store, 'shared')
      try {
        closeSync(openSync(marker, 'wx'))
      } catch {
        overlaps++
      }
      const [renewal] = await store.renew([{ key: 'shared', claim: grant.claim, ttlMs: 30_000 }])
      if (renewal?.is !== 'renewed') overlaps++
      tokens.push(grant.token)
      if (existsSync(marker)) unlinkSync(marker)
      await store.release(grant)
    }

    await store.close()
    print({ overlaps, tokens })
  },

  /** Writes until it is killed, and prints its progress every 20 rounds. */
  async write() {
    const store = sqliteStore({ path: task.path, Database })
    for (let round = 0; ; round++) {
      const grant = { ...makeRequest(`${task.name}/${round % 50}`), token: 1 }
      await store.acquire(grant)
      if (round % 2 === 0) await store.release(grant)
      if (round % 20 === 0) print(round)
    }
  },

  /** Acquires, watches and releases a key, but does not close the store. The process must still exit (G9). */
  async end() {
    const store = sqliteStore({ path: task.path, Database })
    const grant = { ...makeRequest('k'), token: 1 }
    await store.acquire(grant)

    const watchController = new AbortController()
    const watch = store.watch('k', { claim: 'other', signal: watchController.signal })
    const wakeUp = (async () => {
      for await (const _ of watch) break
    })()

    await store.release(grant)
    await wakeUp
    watchController.abort()
    print('done')
  },

  /** Tries to acquire a key in a read-only file, and prints the error. */
  async unwritable() {
    // Root ignores file permissions, so switch to the user `nobody`.
    if (process.getuid?.() === 0) process.setuid?.(65_534)

    try {
      const store = sqliteStore({ path: task.path, Database })
      await store.acquire(makeRequest('k'))
      print('written')
    } catch (error) {
      print(error instanceof StoreError ? { outcome: error.outcome, message: error.message } : String(error))
    }
  },
}

const Database = await loadDriver(task.driver)
await jobs[task.job]()
