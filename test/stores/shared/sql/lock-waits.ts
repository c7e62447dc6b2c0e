// Makes a statement wait on the server, so that a test decides what happens meanwhile: a rollback, or a deadlock.
import { inspect } from 'node:util'
import type { Grant } from '../../../../src/protocol/contract.js'
import { waitUntil } from '../../../servers/waiting.js'

export interface SqlConnector {
  /** Opens a connection of pg or mysql2, which is closed after the test. */
  connect(): Promise<{ query(sql: string): Promise<unknown> }>
  queryRows(sql: string): Promise<unknown[]>
}

const LOCKS = {
  postgres: {
    lock: (table: string) => `begin; lock table ${table}`,
    unlock: 'rollback',
    sessions: 'select wait_event from pg_stat_activity',
    waiting: 'relation',
  },
  mysql: {
    lock: (table: string) => `LOCK TABLES ${table} WRITE`,
    unlock: 'UNLOCK TABLES',
    // MySQL 9 cannot fill information_schema.PROCESSLIST while a statement has a binary value.
    sessions: 'SHOW PROCESSLIST',
    waiting: 'Waiting for table metadata lock',
  },
}

/** Unlike the list of InnoDB's transactions, this counter is not cached. */
const ROW_WAITS = "SHOW GLOBAL STATUS WHERE Variable_name = 'Innodb_row_lock_current_waits' AND Value > 0"
export const isDeadlock = (error: unknown) => /deadlock/i.test(inspect(error))

export const insertNoteSql = (id: string): string => `insert into notes values ('${id}')`

let names = 0
export const uniqueName = () => `note ${++names}`
export const makeUniqueGrant = (): Grant => ({ key: uniqueName(), token: 1, claim: 'old', holder: 'a test' })

export function createLockWaitHelpers(engine: 'postgres' | 'mysql', server: SqlConnector) {
  const { lock, unlock, sessions, waiting } = LOCKS[engine]
  const sessionIs = (state: string) =>
    waitUntil(`a session in the state "${state}"`, async () =>
      JSON.stringify(await server.queryRows(sessions)).includes(`"${state}"`),
    )
  return {
    sessionIs,
    hasNote: async (id: string) => (await server.queryRows(`select 1 from notes where id = '${id}'`)).length > 0,

    /** The returned function calls `interrupt` once a statement waits for the lock, and then unlocks. */
    async lockTable(table: string): Promise<(interrupt: () => unknown) => Promise<void>> {
      const locker = await server.connect()
      await locker.query(lock(table))
      return async (interrupt) => {
        await sessionIs(waiting)
        interrupt()
        await locker.query(unlock)
      }
    },

    /** Opens a transaction that survives a deadlock, because InnoDB rolls back the one that has written less. */
    async beginHeavyTransaction(sql: string) {
      const rival = await server.connect()
      await rival.query('begin')
      await rival.query(insertNoteSql(Array.from({ length: 200 }, uniqueName).join("'), ('")))
      await rival.query(sql)
      return rival
    },

    waitForRowLockWait: () =>
      waitUntil('a statement waits for a row', async () => (await server.queryRows(ROW_WAITS)).length > 0),
  }
}
