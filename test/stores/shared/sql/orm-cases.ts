// Fences and `onceInTransaction` in the transactions of real ORMs, for every SQL engine. Guarantee G7.
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { InvalidArgumentError, LeaseLostError, StaleTokenError, StoreError } from '../../../../src/core/errors.js'
import type { FencePruneOptions } from '../../../../src/fence/prune.js'
import type { TransactionRecords } from '../../../../src/idempotency/contract.js'
import { KeyReusedError, onceInTransaction } from '../../../../src/idempotency/index.js'
import type { Grant, LeaseStore } from '../../../../src/protocol/contract.js'
import type { OrmObject } from '../../../../src/stores/shared/sql/orms.js'
import { captureWarnings } from '../../../core/capture-warnings.js'
import { OLD_TOKEN, OLDER_THAN_A_WEEK, RECENT_TOKEN } from '../../../fence/prune-cases.js'
import { loadOrms, type OpenedOrm, type OrmName, type OrmOptions } from './opened-orm.js'

interface Fence {
  install(db: OrmObject): Promise<void>
  admit(tx: OrmObject, grant: Grant | readonly Grant[]): Promise<void>
  prune(db: OrmObject, options: FencePruneOptions): Promise<number>
  transaction(db: never, grant: Grant): unknown
  whileHeld?(tx: OrmObject, grant: Grant): Promise<void>
}

export interface OrmSubject {
  ormOptions(): OrmOptions
  createFence(table: string): Fence
  createRecords(table: string): TransactionRecords<OrmObject>
  createStore(client: never): unknown
  /** The store in the same database, for an engine with `whileHeld`. */
  leases?(): LeaseStore
  /** Whether `notes` has this row, as another connection sees it. */
  hasNote(id: string): Promise<boolean>
}

/** As big as the tokens of real stores. */
const TOKEN = 1_800_000_000_000_001

export const expectRejection = async (call: () => unknown): Promise<Error> => {
  try {
    await call()
  } catch (error) {
    return error as Error
  }
  throw new Error('the call should have failed')
}

export function defineOrmTests(names: readonly OrmName[], subject: OrmSubject): void {
  describe.each(names.map((name, i) => ({ name, i })))('$name', ({ name, i }) => {
    const product = name === 'Prisma 8' ? name : name.split(' ')[0]
    const id = (what: string) => `${what} ${i}`
    // The key has what a careless replacement of placeholders would change.
    const grant = (key: string, claim: string, token: number) => ({
      key: `${id(key)} '?$1 ü`,
      claim,
      token,
      holder: claim,
    })
    const fence = subject.createFence(`fence_${i}`)
    let orm: OpenedOrm

    beforeAll(async () => {
      orm = await (await loadOrms())[name](subject.ormOptions())
      await fence.install(orm.db)
      await fence.install(orm.db)
    })
    afterAll(() => orm?.close())

    /** The write comes first, so that a refusal has something to roll back. */
    const writeUnder = (grants: Grant | Grant[], row: string, through = fence) =>
      orm.transaction(async (tx, write) => {
        await write(id(row))
        await through.admit(tx, grants)
      })

    it(`a stale token rolls back the writes of ${name}, and the newest holder goes on writing`, async () => {
      await writeUnder(grant('a', 'first', TOKEN), 'first')
      await writeUnder([grant('a', 'second', TOKEN + 1), grant('b', 'second', 1)], 'second')
      const late = await expectRejection(() => writeUnder(grant('a', 'first', TOKEN), 'late'))
      expect(late).toBeInstanceOf(StaleTokenError)
      expect(late).toMatchObject({ resource: grant('a', '', 0).key, token: TOKEN, admitted: TOKEN + 1 })
      await expect(writeUnder(grant('a', 'other', TOKEN + 1), 'other')).rejects.toBeInstanceOf(StaleTokenError)
      await writeUnder(grant('a', 'second', TOKEN + 1), 'again')
      const rows = ['first', 'second', 'late', 'other', 'again']
      expect(await Promise.all(rows.map((row) => subject.hasNote(id(row))))).toEqual([true, true, false, false, true])
    })

    it(`prune deletes and counts old resources through ${name}`, async () => {
      const { key: prefix } = grant('order', 'a', OLD_TOKEN)
      const order = (token: number, n: number) => ({ ...grant('order', 'a', token), key: prefix + n })
      await writeUnder([OLD_TOKEN, OLD_TOKEN, RECENT_TOKEN].map(order), 'orders')
      expect(await fence.prune(orm.db, { ...OLDER_THAN_A_WEEK, prefix })).toBe(2)
      await writeUnder(order(OLD_TOKEN - 1, 0), 'pruned')
      await expect(writeUnder(order(OLD_TOKEN, 2), 'kept')).rejects.toBeInstanceOf(StaleTokenError)
      expect(await subject.createFence('never_installed').prune(orm.db, OLDER_THAN_A_WEEK)).toBe(0)
    })

    it(`an admission is rolled back with the transaction of ${name}`, async () => {
      const failing = orm.transaction(async (tx) => {
        await Promise.all([fence.admit(tx, grant('c', 'second', 2)), fence.admit(tx, grant('d', 'second', 2))])
        throw new Error('the work failed')
      })
      await expect(failing).rejects.toThrow('the work failed')
      await writeUnder(grant('c', 'first', 1), 'after a rollback')
    })

    it(`${name} itself is refused as a transaction, with the reason`, async () => {
      const records = subject.createRecords(`never_${i}`)
      const calls = [
        () => fence.admit(orm.db, grant('e', 'second', 2)),
        () => onceInTransaction(orm.db, records, { key: 'k', fingerprint: 'f' }, () => 1),
        ...(fence.whileHeld ? [() => fence.whileHeld?.(orm.db, grant('e', 'second', 2))] : []),
      ]
      for (const call of calls) {
        const error = await expectRejection(call)
        expect(error).toBeInstanceOf(InvalidArgumentError)
        expect(error.message).toMatch(new RegExp(`open transaction of ${product}, the tx of .* protects nothing`))
      }
      await writeUnder(grant('e', 'first', 1), 'after a refusal')
    })

    it(`a transaction of ${name} that has ended admits nothing`, async () => {
      const { ended } = await orm.transaction(async (tx) => ({ ended: tx }))
      await expectRejection(() => fence.admit(ended, grant('f', 'second', 2)))
      // Outside a transaction, the check on Postgres may raise the token before it rejects.
      const mayRaise = subject.ormOptions().engine === 'postgres'
      await writeUnder(mayRaise ? grant('f', 'second', 2) : grant('f', 'first', 1), 'after the end')
    })

    it(`without the fence's table, the error names fence.install and ${name} commits nothing`, async () => {
      for (const attempt of ['no table', 'still no table']) {
        const error = await expectRejection(() =>
          writeUnder(grant('g', 'first', 1), attempt, subject.createFence('no_fence')),
        )
        expect(error).toBeInstanceOf(StoreError)
        expect(error.message).toContain('fence.install(')
        expect(await subject.hasNote(id(attempt))).toBe(false)
      }
    })

    it(`onceInTransaction commits its record with the writes of ${name}, or neither`, async () => {
      const records = subject.createRecords(`records_${i}`)
      const printed = captureWarnings()
      const result = { text: "it's ? and $1 \\ 🙂", n: TOKEN }
      const run = (row: string, { fails = false, fingerprint = 'f' } = {}) =>
        orm.transaction(async (tx, write) => {
          const value = await onceInTransaction(tx, records, { key: "order '?$1", fingerprint }, async () => {
            await write(id(row))
            return { ...result, row }
          })
          if (fails) throw new Error('the work failed')
          return value
        })
      await expect(run('undone', { fails: true })).rejects.toThrow('the work failed')
      expect(await run('paid')).toEqual({ ...result, row: 'paid' })
      expect(await run('repeated')).toEqual({ ...result, row: 'paid' })
      await expect(run('reused', { fingerprint: 'g' })).rejects.toBeInstanceOf(KeyReusedError)
      const rows = ['undone', 'paid', 'repeated', 'reused']
      expect(await Promise.all(rows.map((row) => subject.hasNote(id(row))))).toEqual([false, true, false, false])
      expect(printed).toEqual([])
    })

    it(`a store and fence.transaction refuse ${name} at once, and show the line to write`, async () => {
      const line = new RegExp(`not ${product}: pass .*(new pg.Pool\\(|createPool\\(|path: )`)
      expect(() => subject.createStore(orm.db as never)).toThrow(line)
      const error = await expectRejection(() => fence.transaction(orm.db as never, grant('h', 'first', 1)))
      expect(error.message).toMatch(new RegExp(`not to ${product}: open the transaction with .*fence.admit`))
    })

    const { leases } = subject
    if (leases === undefined) return
    it(`whileHeld lets the holder write through ${name}, and rolls an earlier holder back`, async () => {
      const store = leases()
      const key = id('lease')
      const acquire = async (claim: string): Promise<Grant> => {
        const answer = await store.acquire({ key, claim, holder: claim, ttlMs: 3_600_000 })
        if (answer.is !== 'granted') throw new Error(`not granted: ${answer.is}`)
        return { key, claim, holder: claim, token: answer.token }
      }
      const writeWhileHeld = (held: Grant, row: string) =>
        orm.transaction(async (tx, write) => {
          await write(id(row))
          await fence.whileHeld?.(tx, held)
        })
      const first = await acquire('first')
      await writeWhileHeld(first, 'held')
      await store.release(first)
      await acquire('second')
      await expect(writeWhileHeld(first, 'lost')).rejects.toBeInstanceOf(LeaseLostError)
      expect([await subject.hasNote(id('held')), await subject.hasNote(id('lost'))]).toEqual([true, false])
    })
  })
}
