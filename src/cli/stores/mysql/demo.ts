// The data of `holdfast demo` in MySQL: two rows, called registers. A fence protects one row, and the other row accepts
// every write.

import type { Pool, RowDataPacket } from 'mysql2/promise'
import { markerName } from '../../../stores/mysql/driver/catalog.js'
import { mysqlFence } from '../../../stores/mysql/index.js'
import { type DemoRegisters, tryRegisterWrite } from '../../demo/registers.js'

/** A table name in MySQL may have 64 characters. This limit leaves room for a suffix. */
const NAME_LENGTH_MAX = 50

export async function mysqlRegisters(pool: Pool, name: string): Promise<DemoRegisters> {
  const tablePrefix = name.slice(-NAME_LENGTH_MAX)
  const fenceTable = `${tablePrefix} fence`
  const fence = mysqlFence({ table: fenceTable })
  await fence.install(pool)

  const quoteIdentifier = (text: string) => `\`${text.replaceAll('`', '``')}\``
  const table = quoteIdentifier(`${tablePrefix} registers`)
  await pool.query(
    `CREATE TABLE IF NOT EXISTS ${table} (name VARCHAR(20) PRIMARY KEY, text MEDIUMTEXT NOT NULL) DEFAULT CHARACTER SET utf8mb4`,
  )
  await pool.query(`INSERT IGNORE INTO ${table} VALUES ('plain', ''), ('fenced', '')`)

  return {
    write(register, text, grant) {
      const update = `UPDATE ${table} SET text = ? WHERE name = ?`
      return tryRegisterWrite(() =>
        register === 'fenced'
          ? fence.transaction(pool, grant, (tx) => tx.query(update, [text, register]))
          : pool.query(update, [text, register]),
      )
    },
    async read(register) {
      // FOR UPDATE keeps a proxy from answering out of its cache or from a replica.
      const [[row]] = await pool.query<RowDataPacket[]>(`SELECT text FROM ${table} WHERE name = ? FOR UPDATE`, [
        register,
      ])
      return row?.text ?? ''
    },
    async close() {
      await pool.query(`DROP TABLE IF EXISTS ${table}, ${quoteIdentifier(fenceTable)}`)
      // `fence.install` also creates an empty procedure, as a marker that the fence's table has existed. A user without
      // the privilege for procedures can neither create nor drop the marker, so errors are ignored.
      await pool.query(`DROP PROCEDURE IF EXISTS ${quoteIdentifier(markerName(fenceTable))}`).catch(() => {})
    },
  }
}
