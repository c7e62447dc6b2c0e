// The tests of `fence.transaction` that run for each client library of Postgres and MySQL.
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../src/core/errors.js'
import type { Grant } from '../../src/protocol/contract.js'
import { waitUntil } from '../servers/waiting.js'
import { defineFencedCacheTest } from './cache-cases.js'

export type Query = (sql: string) => Promise<unknown>

export interface FenceTransactionTarget {
  /** Calls `transaction` of a fence, on a pool of several connections. */
  transaction<T>(grant: Grant | readonly Grant[], work?: (query: Query) => Promise<T>): Promise<T>
  /** The value of a row of the table `register (name, value)`. */
  valueOf(name: string): Promise<string | undefined>
  /** An SQL statement after which the server has ended the transaction, or will not commit it. */
  readonly ending: string
  /** An SQL statement that shortens the idle limit of the transaction. */
  readonly shortIdleLimit: string
  /** Whether a new token is committed before the work, as in Postgres above READ COMMITTED. */
  readonly commitsTokenFirst?: boolean
  /** Whether a new holder keeps its place in the lock queue between two slices of its wait. */
  readonly keepsPlace?: boolean
  /** Resolves when the client library has noticed the next closed connection. */
  waitForNextClose?(): Promise<unknown>
  /** How many transactions wait for a lock. */
  lockWaits(): Promise<number>
}

let keyCount = 0
const uniqueKey = () => `fenced ${++keyCount}`
const makeGrant = (key: string, token: number): Grant => ({ key, token, claim: `claim ${token}`, holder: 'a test' })

export function defineFenceTransactionTests(target: () => FenceTransactionTarget): void {
  /** Stores `value` under the grant's key in a fenced transaction, and returns it. */
  const write = (grant: Grant, value: string, beforeCommit?: () => Promise<unknown>) =>
    target().transaction(grant, async (query) => {
      await query(`delete from register where name = '${grant.key}'`)
      await query(`insert into register (name, value) values ('${grant.key}', '${value}')`)
      await beforeCommit?.()
      return value
    })

  it("a transaction commits its writes and returns the function's value, or undefined without a function", async () => {
    const grant = makeGrant(uniqueKey(), 2)

    expect(await target().transaction(grant)).toBe(undefined)

    expect(await write(grant, 'mine')).toBe('mine')
    expect(await target().valueOf(grant.key)).toBe('mine')
  })

  defineFencedCacheTest(async () => {
    const grant = makeGrant(uniqueKey(), 1)
    await write(grant, 'old')
    const updateSql = `update register set value = 'new' where name = '${grant.key}'`
    return {
      load: () => target().valueOf(grant.key),
      transaction: (work) => target().transaction(grant, (query) => work(() => query(updateSql))),
    }
  })

  it('an old holder is rejected before its function runs', async () => {
    const key = uniqueKey()
    await write(makeGrant(key, 2), 'new')

    const staleTransaction = target().transaction(makeGrant(key, 1), () => {
      throw new Error('must not run')
    })

    await expect(staleTransaction).rejects.toThrow(StaleTokenError)
    expect(await target().valueOf(key)).toBe('new')
  })

  it('an error in the function rolls back its writes, and the token unless that was committed first', async () => {
    const key = uniqueKey()
    await write(makeGrant(key, 1), 'first')

    const failingWrite = write(makeGrant(key, 3), 'third', () => Promise.reject(new Error('mine')))
    await expect(failingWrite).rejects.toThrow('mine')
    expect(await target().valueOf(key)).toBe('first')

    // Token 2 is admitted only if token 3 was rolled back.
    const secondOutcome = await write(makeGrant(key, 2), 'second').catch((error: Error) => error.name)
    expect(secondOutcome).toBe(target().commitsTokenFirst ? 'StaleTokenError' : 'second')
  })

  it.each(['returned', 'thrown'])('a statement is rejected after the function has %s', async (ending) => {
    const key = uniqueKey()
    let leakedQuery: Query | undefined
    const work = async (query: Query) => {
      leakedQuery = query
      if (ending === 'thrown') throw new Error('another branch has failed')
    }
    await target()
      .transaction(makeGrant(key, 1), work)
      .catch(() => {})

    const insertLate = async () => leakedQuery?.(`insert into register (name, value) values ('${key}', 'late')`)

    await expect(insertLate()).rejects.toThrow('the fenced transaction has ended')
    expect(await target().valueOf(key)).toBe(undefined)
  })

  it('the call rejects if the server has ended the transaction, although the function returned', async () => {
    const call = target().transaction(makeGrant(uniqueKey(), 1), async (query) => {
      await query(target().ending).catch(() => {})
    })

    await expect(call).rejects.toThrow()
  })

  it.each(['writes', 'returns'])(
    'the next holder gets past a holder that is frozen in a transaction, which fails when it %s',
    async (nextAction) => {
      const key = uniqueKey()

      // The old holder is idle while it awaits the next one, which is blocked until the server closes that connection.
      const frozenTransaction = target().transaction(makeGrant(key, 1), async (query) => {
        const connectionClosed = target().waitForNextClose?.()
        await query(target().shortIdleLimit)
        await write(makeGrant(key, 2), 'next')
        await connectionClosed

        // Makes the pool replace the closed connection.
        await Promise.all(Array.from({ length: 12 }, () => target().transaction(makeGrant(key, 2))))
        if (nextAction === 'writes') await query(`update register set value = 'late' where name = '${key}'`)
      })

      await expect(frozenTransaction).rejects.toThrow()
      expect(await target().valueOf(key)).toBe('next')
    },
  )

  it('transactions of one holder do not wait for each other, even with copies of the grant', async () => {
    const grant = makeGrant(uniqueKey(), 1)
    await target().transaction(grant)

    // The nested transaction would deadlock if it had to wait for the outer one.
    expect(await target().transaction({ ...grant }, () => write({ ...grant }, 'inner'))).toBe('inner')
  })

  it('the first transactions of a holder run concurrently if they start together', async () => {
    const grant = makeGrant(uniqueKey(), 1)
    let openCount = 0
    const waitForAllOpen = () => {
      openCount++
      return waitUntil('four open transactions', () => openCount === 4)
    }

    await Promise.all(Array.from({ length: 4 }, () => target().transaction(grant, waitForAllOpen)))

    expect(openCount).toBe(4)
  })

  it('transactions that start together are all rejected if they have a stale token or another claim', async () => {
    const key = uniqueKey()
    await target().transaction(makeGrant(key, 2))
    const grants = [makeGrant(key, 1), makeGrant(key, 1), { ...makeGrant(key, 2), claim: 'other' }]

    await Promise.all(grants.map((grant) => expect(target().transaction(grant)).rejects.toThrow(StaleTokenError)))
  })

  it('the next holder waits for an open transaction and sees its writes, and later ones queue behind it', async () => {
    const key = uniqueKey()
    const oldGrant = makeGrant(key, 1)
    const nextGrant = makeGrant(key, 2)
    await target().transaction(oldGrant)
    let nextHolderRead: Promise<unknown> | undefined
    let lateTransaction: Promise<unknown> | undefined
    const startMs = performance.now()

    // While the old holder's write is uncommitted, the next holder queues for the lock, and then the old holder again.
    await write(oldGrant, 'last write', async () => {
      nextHolderRead = target().transaction(nextGrant, (query) =>
        query(`select value from register where name = '${key}'`),
      )
      await waitUntil('the next holder waits', async () => (await target().lockWaits()) === 1)
      lateTransaction = target()
        .transaction(oldGrant)
        .catch((error: unknown) => error)
      await waitUntil('the old holder waits behind it', async () => (await target().lockWaits()) === 2)
    })

    expect(JSON.stringify(await nextHolderRead)).toContain('last write')

    // Unless the next holder keeps its place, it can be overtaken after the first slice of its wait, which takes 2 s.
    const lateError = await lateTransaction
    const mayOvertake = !target().keepsPlace && performance.now() - startMs >= 2_000
    if (!mayOvertake || lateError !== undefined) expect(lateError).toBeInstanceOf(StaleTokenError)
  })

  it('a grant with a limit is rejected, alone and in an array', async () => {
    const permit = { ...makeGrant(uniqueKey(), 1), limit: 5 }

    await expect(target().transaction(permit)).rejects.toThrow(/grant.limit/)
    await expect(target().transaction([makeGrant(uniqueKey(), 1), permit])).rejects.toThrow(/grant.limit/)
  })

  it('several grants are admitted together or not at all, and opposite orders do not deadlock', async () => {
    const firstKey = uniqueKey()
    const secondKey = uniqueKey()

    await Promise.all(
      Array.from({ length: 10 }, (_, i) => {
        const grants = [makeGrant(firstKey, 1), makeGrant(secondKey, 1)]
        return target().transaction(i % 2 === 0 ? grants : grants.reverse(), (query) => query('select 1'))
      }),
    )

    // Token 2 is stale only for the second key, but the first key must keep token 1 too.
    await target().transaction(makeGrant(secondKey, 3))
    await expect(target().transaction([makeGrant(firstKey, 2), makeGrant(secondKey, 2)])).rejects.toThrow(
      StaleTokenError,
    )
    await target().transaction(makeGrant(firstKey, 1))
  })
}
