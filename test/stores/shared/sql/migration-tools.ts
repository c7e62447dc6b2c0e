// Runs the real migration tools of ORMs. Each creates the table `notes`, and may drop the tables that it does not know.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, onTestFinished } from 'vitest'
import { ORMS_FOLDER } from './opened-orm.js'

const PRISMA_FLAGS = ['--skip-generate', '--config', 'prisma/tools.config.ts']
const COMMANDS = {
  'drizzle-kit push': ['node_modules/.bin/drizzle-kit', 'push', '--force'],
  'prisma db push': ['node_modules/.bin/prisma', 'db', 'push', '--accept-data-loss', ...PRISMA_FLAGS],
  'prisma migrate dev': ['node_modules/.bin/prisma', 'migrate', 'dev', '--name', 'notes', ...PRISMA_FLAGS],
  'synchronize of TypeORM': ['typeorm-sync.mjs', 'synchronize'],
  'dropSchema of TypeORM': ['typeorm-sync.mjs', 'dropSchema'],
}

export type MigrationTool = keyof typeof COMMANDS

export const MIGRATION_TOOLS = Object.keys(COMMANDS) as MigrationTool[]

/** The setting of drizzle-kit that leaves Holdfast's tables alone. */
export const IGNORE_HOLDFAST_TABLES = { TABLES_FILTER: '!holdfast_*' }

/** The scheme of the URL selects the engine: `postgres:`, `mysql:` or `file:`. Returns the tool's output. */
export async function runMigrationTool(
  tool: MigrationTool,
  databaseUrl: string,
  extraEnv: object = {},
): Promise<string> {
  const migrationsFolder = mkdtempSync(join(tmpdir(), 'holdfast-migrations-'))
  onTestFinished(() => rmSync(migrationsFolder, { recursive: true }))
  const { OFFLINE } = await import(new URL('prisma/environment.mjs', ORMS_FOLDER).href)
  const env = {
    PATH: process.env.PATH,
    HOME: migrationsFolder,
    ...OFFLINE,
    DATABASE_URL: databaseUrl,
    MIGRATIONS: migrationsFolder,
    ...extraEnv,
  }

  const child = spawn(process.execPath, COMMANDS[tool], { cwd: ORMS_FOLDER, env, stdio: ['ignore', 'pipe', 'pipe'] })
  const [stdout, stderr, [exitCode]] = await Promise.all([text(child.stdout), text(child.stderr), once(child, 'close')])

  expect(exitCode, stdout + stderr).toBe(0)
  return stdout + stderr
}
