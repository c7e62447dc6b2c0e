// The tests of `fence.transaction` that run for each client library of Postgres and MySQL.
import { expect, it } from 'vitest'
import { StaleTokenError } from '../../src/core/errors.js'
import type { Grant } from '../../src/protocol/contract.js'
import { waitUntil } from '../servers/waiting.js'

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
  /** Whether a new holder stays ahead of the old one between two slices of its wait. */
  readonly keepsPlace?: boolean
  /** Resolves when the client library has noticed the next closed connection. */
  waitForNextClose?(): Promise<unknown>
  /** How many transactions wait for a lock. */
  lockWaits(): Promise<number>
}

let names = 0
const fresh = () => `fenced ${++names}`
const grantOf = (key: string, token: number): Grant => ({ key, token, claim: `claim ${token}`, holder: 'a test' })

export function defineFenceTransactionTests(way: () => FenceTransactionTarget): void {
  const write = (grant: Grant, value: string, then?: () => Promise<unknown>) =>
    way().transaction(grant, async (query) => {
      await query(`delete from register where name = '${grant.key}'`)
      await query(`insert into register (name, value) values ('${grant.key}', '${value}')`)
      await then?.()
      return value
    })

  it('commits what was written, and gives the value of the function; works without one', async () => {
    const grant = grantOf(fresh(), 2)
    expect(await way().transaction(grant)).toBe(undefined)
    expect(await write(grant, 'mine')).toBe('mine')
    expect(await way().valueOf(grant.key)).toBe('mine')
  })

  it('an old holder is refused before its function runs', async () => {
    const key = fresh()
    await write(grantOf(key, 2), 'new')
    await expect(
      way().transaction(grantOf(key, 1), () => {
        throw new Error('must not run')
      }),
    ).rejects.toThrow(StaleTokenError)
    expect(await way().valueOf(key)).toBe('new')
  })

  it('an error of the function rolls back its writes, and the token unless that was committed first', async () => {
    const key = fresh()
    await write(grantOf(key, 1), 'first')
    const failing = write(grantOf(key, 3), 'third', () => Promise.reject(new Error('mine')))
    await expect(failing).rejects.toThrow('mine')
    expect(await way().valueOf(key)).toBe('first')
    const second = await write(grantOf(key, 2), 'second').catch((error: Error) => error.name)
    expect(second).toBe(way().commitsTokenFirst ? 'StaleTokenError' : 'second')
  })

  it.each(['returned', 'thrown'])('a statement is refused after the function has %s', async (ending) => {
    const key = fresh()
    let kept: Query | undefined
    const work = async (query: Query) => {
      kept = query
      if (ending === 'thrown') throw new Error('another branch has failed')
    }
    await way()
      .transaction(grantOf(key, 1), work)
      .catch(() => {})
    const late = async () => kept?.(`insert into register (name, value) values ('${key}', 'late')`)
    await expect(late()).rejects.toThrow('the fenced transaction has ended')
    expect(await way().valueOf(key)).toBe(undefined)
  })

  it('a transaction that the server has ended is reported, although the function returned', async () => {
    const ended = way().transaction(grantOf(fresh(), 1), async (query) => {
      await query(way().ending).catch(() => {})
    })
    await expect(ended).rejects.toThrow()
  })

  it.each(['writes', 'returns'])(
    'a holder that is frozen in a transaction lets the next one in, and fails when it %s',
    async (then) => {
      const key = fresh()
      const frozen = way().transaction(grantOf(key, 1), async (query) => {
        const closed = way().waitForNextClose?.()
        await query(way().shortIdleLimit)
        await write(grantOf(key, 2), 'next')
        await closed
        // Makes the pool replace the closed connection.
        await Promise.all(Array.from({ length: 12 }, () => way().transaction(grantOf(key, 2))))
        if (then === 'writes') await query(`update register set value = 'late' where name = '${key}'`)
      })
      await expect(frozen).rejects.toThrow()
      expect(await way().valueOf(key)).toBe('next')
    },
  )

  it('transactions of one holder do not wait for each other, also with copies of the grant', async () => {
    const grant = grantOf(fresh(), 1)
    await way().transaction(grant)
    expect(await way().transaction({ ...grant }, () => write({ ...grant }, 'inner'))).toBe('inner')
  })

  it('the first transactions of a holder run side by side when they start together', async () => {
    const grant = grantOf(fresh(), 1)
    let open = 0
    const meet = () => {
      open++
      return waitUntil('four open transactions', () => open === 4)
    }
    await Promise.all(Array.from({ length: 4 }, () => way().transaction(grant, meet)))
    expect(open).toBe(4)
  })

  it('transactions that start together are all refused for a stale token, or for another claim', async () => {
    const key = fresh()
    await way().transaction(grantOf(key, 2))
    const grants = [grantOf(key, 1), grantOf(key, 1), { ...grantOf(key, 2), claim: 'other' }]
    await Promise.all(grants.map((grant) => expect(way().transaction(grant)).rejects.toThrow(StaleTokenError)))
  })

  it('the next holder waits for open transactions and sees their writes, and new ones cannot pass it', async () => {
    const key = fresh()
    const [old, next] = [grantOf(key, 1), grantOf(key, 2)]
    await way().transaction(old)
    let taken: Promise<unknown> | undefined
    let late: Promise<unknown> | undefined
    const sinceMs = performance.now()
    await write(old, 'last write', async () => {
      taken = way().transaction(next, (query) => query(`select value from register where name = '${key}'`))
      await waitUntil('the next holder waits', async () => (await way().lockWaits()) === 1)
      late = way()
        .transaction(old)
        .catch((error: unknown) => error)
      await waitUntil('the old holder waits behind it', async () => (await way().lockWaits()) === 2)
    })
    expect(JSON.stringify(await taken)).toContain('last write')
    const outcome = await late
    // The first slice of the wait takes 2 s.
    const mayPass = !way().keepsPlace && performance.now() - sinceMs >= 2_000
    if (!mayPass || outcome !== undefined) expect(outcome).toBeInstanceOf(StaleTokenError)
  })

  it('a grant with a limit is refused, alone and in a list', async () => {
    const limited = { ...grantOf(fresh(), 1), limit: 5 }
    await expect(way().transaction(limited)).rejects.toThrow(/grant.limit/)
    await expect(way().transaction([grantOf(fresh(), 1), limited])).rejects.toThrow(/grant.limit/)
  })

  it('several grants are admitted together or not at all, in any order and without blocking each other', async () => {
    const [a, b] = [fresh(), fresh()]
    await Promise.all(
      Array.from({ length: 10 }, (_, i) => {
        const grants = [grantOf(a, 1), grantOf(b, 1)]
        return way().transaction(i % 2 === 0 ? grants : grants.reverse(), (query) => query('select 1'))
      }),
    )
    await way().transaction(grantOf(b, 3))
    await expect(way().transaction([grantOf(a, 2), grantOf(b, 2)])).rejects.toThrow(StaleTokenError)
    await way().transaction(grantOf(a, 1))
  })
}
