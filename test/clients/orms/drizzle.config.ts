// The configuration of drizzle-kit for test/stores/shared/sql/migration-tools.ts.
import { defineConfig } from 'drizzle-kit'

const url = process.env.DATABASE_URL ?? ''

export default defineConfig({
  dialect: url.startsWith('postgres') ? 'postgresql' : url.startsWith('mysql') ? 'mysql' : 'sqlite',
  schema: './drizzle-schema.ts',
  dbCredentials: { url },
  ...(process.env.TABLES_FILTER && { tablesFilter: [process.env.TABLES_FILTER] }),
})
