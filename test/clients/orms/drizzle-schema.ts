// The application's table in each dialect. drizzle-kit reads only the one for its configured dialect.
import * as mysql from 'drizzle-orm/mysql-core'
import * as postgres from 'drizzle-orm/pg-core'
import * as sqlite from 'drizzle-orm/sqlite-core'

export const postgresNotes = postgres.pgTable('notes', { id: postgres.text().primaryKey() })
export const mysqlNotes = mysql.mysqlTable('notes', { id: mysql.varchar({ length: 64 }).primaryKey() })
export const sqliteNotes = sqlite.sqliteTable('notes', { id: sqlite.text().primaryKey() })
