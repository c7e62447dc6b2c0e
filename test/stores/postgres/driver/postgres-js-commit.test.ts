// postgres.js 3 prepares a statement again if the server has lost it, which turns a commit into a rollback. Here,
// `discard all` makes the server lose its statements.
import { createRequire } from 'node:module'
import postgres from 'postgres'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import { captureWarningsWithCode } from '../../../core/expected-warnings.js'
import { requireOldClient } from '../../older-clients.js'
import { makeGrant, PostgresFixture, uniqueName } from '../harness.js'

const fixture = PostgresFixture.forSuite()
const fence = postgresFence()
beforeAll(() => fence.install(fixture.createPool()))

/** Like a tracer's wrapper, whose `unsafe` returns an ordinary promise instead of the driver's statement. */
const hideStatements = <Sql extends Pick<postgres.Sql, 'unsafe'>>(sql: Sql): Sql =>
  new Proxy(sql, {
    get: (target, name) =>
      name === 'unsafe'
        ? async (...args: Parameters<Sql['unsafe']>) => await Reflect.apply(target.unsafe, target, args)
        : Reflect.get(target, name),
  })

describe.each(['oldest', 'latest'])('the %s postgres.js 3', (release) => {
  function openClient(): postgres.Sql {
    const connect = release === 'oldest' ? requireOldClient<typeof postgres>('postgres') : postgres
    const sql = connect(fixture.server.url, { max: 1 })
    onTestFinished(() => sql.end({ timeout: 1 }))
    return sql
  }

  describe('after the server has lost the prepared commit', () => {
    async function openClientWithLostCommit(): Promise<postgres.Sql> {
      const sql = openClient()
      await sql.begin(() => {})
      await sql.unsafe('discard all')
      return sql
    }

    /** Token 1 is stale only if the transaction with token 2 has really committed. */
    const expectTokenOneToBeStale = (key: string) =>
      expect(fence.transaction(fixture.createPool(), makeGrant(key, 'a', 1))).rejects.toMatchObject({
        code: 'STALE_TOKEN',
      })

    it('fence.transaction commits despite the lost statement', async () => {
      const sql = await openClientWithLostCommit()
      const key = uniqueName()

      await fence.transaction(sql, makeGrant(key, 'b', 2))

      await expectTokenOneToBeStale(key)
    })

    it("the application's transaction with fence.admit commits despite the lost statement", async () => {
      const sql = await openClientWithLostCommit()
      const key = uniqueName()

      await sql.begin((tx) => fence.admit(tx, makeGrant(key, 'b', 2)))

      await expectTokenOneToBeStale(key)
    })
  })

  it('two copies of the package can each commit a fenced transaction on one connection', async () => {
    const sql = openClient()
    const otherCopy = createRequire(import.meta.url)('../../../../dist/commonjs/stores/postgres/index.js')

    for (const fenceOfCopy of [fence, otherCopy.postgresFence(), fence]) {
      expect(await fenceOfCopy.transaction(sql, makeGrant(uniqueName(), 'a'), () => 'done')).toBe('done')
    }
  })
})

it("after fence.admit on a wrapped reserved connection, the application's later transactions resolve", async () => {
  captureWarningsWithCode('HOLDFAST_UNGUARDED_TRANSACTION')
  const sql = postgres(fixture.server.url, { max: 1 })
  onTestFinished(() => sql.end({ timeout: 1 }))
  await sql`select 1`

  const reserved = await sql.reserve()
  await reserved`begin`
  await fence.admit(hideStatements(reserved), makeGrant(uniqueName(), 'a'))
  await reserved`commit`
  reserved.release()

  expect(await sql.begin(() => 'done')).toBe('done')
})
