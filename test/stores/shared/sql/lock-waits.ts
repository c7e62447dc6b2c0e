// Blocks a statement with a lock on the server, so that a test can cause a rollback or a deadlock while it waits.
import { inspect } from 'node:util'
import type { Grant } from '../../../../src/protocol/contract.js'
import { waitUntil } from '../../../servers/waiting.js'

export interface SqlConnector {
  /** Opens a connection of pg or mysql2, which is closed after the test. */
  connect(): Promise<{ query(sql: string): Promise<unknown> }>
  queryRows(sql: string): Promise<unknown[]>
}

const TABLE_LOCKS = {
  postgres: {
    lock: (table: string) => `begin; lock table ${table}`,
    unlock: 'rollback',
    listSessions: 'select wait_event from pg_stat_activity',
    waitingState: 'relation',
  },
  mysql: {
    lock: (table: string) => `LOCK TABLES ${table} WRITE`,
    unlock: 'UNLOCK TABLES',
    // MySQL 9 cannot fill information_schema.PROCESSLIST while a statement has a binary value.
    listSessions: 'SHOW PROCESSLIST',
    waitingState: 'Waiting for table metadata lock',
  },
}

/** Unlike the list of InnoDB's transactions, this counter is not cached. */
const ROW_LOCK_WAITS_SQL = "SHOW GLOBAL STATUS WHERE Variable_name = 'Innodb_row_lock_current_waits' AND Value > 0"

export const isDeadlock = (error: unknown) => /deadlock/i.test(inspect(error))

export const insertNoteSql = (id: string): string => `insert into notes values ('${id}')`

let nameCount = 0
export const uniqueName = () => `note ${++nameCount}`
export const makeUniqueGrant = (): Grant => ({ key: uniqueName(), token: 1, claim: 'old', holder: 'a test' })

export function createLockWaitHelpers(engine: 'postgres' | 'mysql', server: SqlConnector) {
  const { lock, unlock, listSessions, waitingState } = TABLE_LOCKS[engine]
  const waitForSessionState = (state: string) =>
    waitUntil(`a session in the state "${state}"`, async () =>
      JSON.stringify(await server.queryRows(listSessions)).includes(`"${state}"`),
    )

  return {
    waitForSessionState,
    hasNote: async (id: string) => (await server.queryRows(`select 1 from notes where id = '${id}'`)).length > 0,

    /** Locks a table. The returned function waits until a statement is blocked, calls `interrupt`, and unlocks. */
    async lockTable(table: string): Promise<(interrupt: () => unknown) => Promise<void>> {
      const locker = await server.connect()
      await locker.query(lock(table))
      return async (interrupt) => {
        await waitForSessionState(waitingState)
        interrupt()
        await locker.query(unlock)
      }
    },

    /**
     * Runs `sql` in a transaction that survives a deadlock. InnoDB rolls back the transaction that has written less, so
     * this one first inserts 200 rows.
     */
    async beginHeavyTransaction(sql: string) {
      const rival = await server.connect()
      await rival.query('begin')
      await rival.query(insertNoteSql(Array.from({ length: 200 }, uniqueName).join("'), ('")))
      await rival.query(sql)
      return rival
    },

    waitForRowLockWait: () =>
      waitUntil('a statement waits for a row', async () => (await server.queryRows(ROW_LOCK_WAITS_SQL)).length > 0),
  }
}
