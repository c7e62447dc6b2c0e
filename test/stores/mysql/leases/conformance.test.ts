// Runs the whole conformance suite on a real server, in real time. Each case has its own keys, so the cases can wait
// concurrently. Each also borrows its own tables while it runs, because pruning affects all keys of a store.
import type { Pool } from 'mysql2/promise'
import { afterAll, beforeAll, describe, vi } from 'vitest'
import { mysqlStore } from '../../../../src/stores/mysql/index.js'
import { isMysql, MysqlServer } from '../../../servers/mysql.js'
import { realSleep } from '../../../servers/waiting.js'
import { defineServerConformanceTests } from '../../../testing/conformance/on-server.js'

const CONCURRENT_CASES = 20
vi.setConfig({ maxConcurrency: CONCURRENT_CASES })

describe('mysql', () => {
  const freeTables = Array.from({ length: CONCURRENT_CASES }, (_, n) => `case_${n}`)
  let server: MysqlServer
  let pool: Pool

  beforeAll(async () => {
    // No case crashes the server, so it need not flush each commit to disk.
    server = await MysqlServer.start({ args: ['--innodb-flush-log-at-trx-commit=2'] })
    pool = server.pool()
    for (const table of freeTables) await mysqlStore(pool, { table }).install()
  })
  afterAll(async () => {
    await pool?.end()
    await server?.stop()
  })

  defineServerConformanceTests({
    name: `${isMysql ? 'MySQL' : 'MariaDB'}, mysql2`,
    create() {
      const table = freeTables.pop()
      if (table === undefined) throw new Error('more concurrent cases than tables')

      const store = mysqlStore(pool, { table })
      return {
        store,
        open: () => mysqlStore(pool, { table }),
        passMs: realSleep,
        // Some cases leave only half a TTL for a call, which must be enough on a busy machine.
        ttlMs: 4_000,
        prune: () => store.prune({ olderThanMs: 0 }),
        close: () => freeTables.push(table),
      }
    },
    complete: true,
  })
})
