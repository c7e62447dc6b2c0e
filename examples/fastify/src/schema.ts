import { boolean, integer, pgTable, text } from 'drizzle-orm/pg-core'

export const payments = pgTable('payments', {
  id: integer().primaryKey().generatedAlwaysAsIdentity(),
  account: text().notNull(),
  cents: integer().notNull(),
  settled: boolean().notNull().default(false),
})
