// @module-tag unit
// The SQLite store wakes its own waiters directly after a release. store-cases.ts and limit-cases.ts cover the polls by
// which it learns of the releases of other connections.
import Database from 'libsql'
import { it } from 'vitest'
import { VirtualClock } from '../../../../src/testing/index.js'
import { waitUntil } from '../../../servers/waiting.js'
import { makeAcquireRequest, makeGrant, runCase, type SqliteCase } from '../harness.js'

const wakeUpWithoutPoll: SqliteCase = {
  name: 'a release wakes a waiter of the same store without a poll',
  async run({ createStore }) {
    // The clock never advances, so the store never polls.
    const store = createStore({ clock: new VirtualClock() })
    await store.acquire(makeAcquireRequest('k', 'holder'))
    await store.acquire(makeAcquireRequest('k', 'waiter', { queue: { pollMs: 600_000 } }))
    const wakeUps = store.watch('k', { claim: 'waiter', signal: new AbortController().signal })
    let isWoken = false
    void wakeUps[Symbol.asyncIterator]()
      .next()
      .then(({ done }) => {
        isWoken = !done
      })

    await store.release(makeGrant('k', 'holder'))

    await waitUntil('the wake-up', () => isWoken)
  },
}

it(wakeUpWithoutPoll.name, () => runCase(wakeUpWithoutPoll, Database))
