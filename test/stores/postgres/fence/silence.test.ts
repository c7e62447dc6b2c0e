// `fence.transaction` on connections of pg and postgres.js that stop responding.
import postgres from 'postgres'
import postgres4 from 'postgres4'
import { describe, it } from 'vitest'
import { postgresFence } from '../../../../src/stores/postgres/index.js'
import { expectToWait, type SilentWay, silenceCases } from '../../../fence/silence-cases.js'
import { pgPool } from '../clients.js'
import { Bench } from '../harness.js'

const bench = Bench.here()

const shared = {
  port: () => bench.server.port,
  before: [/begin ?\0/, /insert into "public"."holdfast_fence"|with asked/],
  wait: /lock_not_available/,
  async lockTable() {
    const migration = await bench.session()
    await migration.query('begin; lock table holdfast_fence')
    const waiters = "select from pg_locks where not granted and locktype = 'relation'"
    return {
      waiting: async () => (await migration.query(waiters)).rows.length,
      unlock: () => migration.query('commit'),
    }
  },
}

const onPg = (user = 'postgres'): SilentWay => ({
  ...shared,
  closesConnections: true,
  open(port, max, options) {
    const [fence, pool] = [postgresFence(options), pgPool(bench.by({ port }).replace('postgres@', `${user}@`), { max })]
    return {
      transaction: (grant, work) => fence.transaction(pool, grant, (tx) => work?.((sql) => tx.query(sql))),
      end: () => pool.end(),
    }
  },
})

describe('with pg', () => silenceCases(onPg()))

describe.each([
  [3, postgres],
  [4, postgres4 as unknown as typeof postgres],
])('with postgres.js %i', (_, connect) =>
  silenceCases({
    ...shared,
    closesConnections: false,
    open(port, max, options) {
      const [fence, sql] = [postgresFence(options), connect(bench.by({ port }), { max, onnotice() {} })]
      return {
        transaction: (grant, work) => fence.transaction(sql, grant, (tx) => work?.((text) => tx.unsafe(text))),
        end: () => sql.end({ timeout: 0 }),
      }
    },
  }),
)

it('a role without PL/pgSQL waits for the row in one piece, which has no limit', async () => {
  const fence = postgresFence()
  await fence.install(bench.pool())
  await bench.server.sql(`create role plain login; grant all on holdfast_fence to plain;
    revoke usage on language plpgsql from public`)
  const [way, other] = [onPg('plain'), await bench.session()]
  // `statement` locks only the row.
  const lockingTheRow: SilentWay['open'] = () => ({
    async transaction(grant, work) {
      const { sql, params } = fence.statement(grant)
      await other.query('begin')
      await other.query(sql, [...params])
      await work?.((text) => other.query(text))
      await other.query('commit')
    },
    end() {},
  })
  await expectToWait(
    {
      ...way,
      wait: /admitted as \(/,
      open: (port, ...rest) => (port === way.port() ? lockingTheRow : way.open)(port, ...rest),
    },
    120_000,
  )
})
