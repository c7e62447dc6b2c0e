// Runs SQL migrations on Postgres with the migrators of Knex and Drizzle.
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { drizzle as drizzlePg } from 'drizzle-orm/node-postgres'
import { migrate as migratePg } from 'drizzle-orm/node-postgres/migrator'
import { drizzle as drizzlePostgresJs } from 'drizzle-orm/postgres-js'
import { migrate as migratePostgresJs } from 'drizzle-orm/postgres-js/migrator'
import knex from 'knex'
import pg from 'pg'
import postgres from 'postgres'
import type { Migrators } from '../../stores/shared/sql/opened-orm.js'

/** Saves the migrations in the layout of drizzle-kit, for as long as `use` runs. */
async function withDrizzleFolder(
  migrations: readonly string[],
  use: (config: { migrationsFolder: string }) => Promise<void>,
): Promise<void> {
  const migrationsFolder = mkdtempSync(join(tmpdir(), 'holdfast-migrations-'))
  const entries = migrations.map((_, idx) => ({ idx, when: idx + 1, tag: `000${idx}`, breakpoints: true }))
  mkdirSync(join(migrationsFolder, 'meta'))
  writeFileSync(join(migrationsFolder, 'meta/_journal.json'), JSON.stringify({ entries }))
  for (const [i, sql] of migrations.entries()) writeFileSync(join(migrationsFolder, `000${i}.sql`), sql)

  await use({ migrationsFolder }).finally(() => rmSync(migrationsFolder, { recursive: true }))
}

export const migrators: Migrators = {
  async Knex(url, migrations) {
    const db = knex({ client: 'pg', connection: url, log: { warn() {} } })
    const migrationSource: knex.Knex.MigrationSource<number> = {
      getMigrations: async () => [...migrations.keys()],
      getMigrationName: String,
      getMigration: async (i) => ({ up: (tx) => tx.raw(migrations[i]), down: async () => {} }),
    }
    await db.migrate.latest({ migrationSource }).finally(() => db.destroy())
  },

  async 'Drizzle on pg'(url, migrations) {
    const client = new pg.Pool({ connectionString: url })
    await withDrizzleFolder(migrations, (config) => migratePg(drizzlePg({ client }), config)).finally(() =>
      client.end(),
    )
  },

  async 'Drizzle on a postgres.js 3 pool'(url, migrations) {
    const client = postgres(url, { max: 10, onnotice: () => {} })
    await withDrizzleFolder(migrations, (config) => migratePostgresJs(drizzlePostgresJs({ client }), config)).finally(
      () => client.end(),
    )
  },
}
