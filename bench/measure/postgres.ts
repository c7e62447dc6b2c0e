// Starts a Postgres server for the benchmarks, and opens pools on it. The server flushes each commit to disk.
import pg from 'pg'
import { PostgresServer } from '../../test/servers/postgres.js'
import type { Defer } from '../harness/benchmark.js'

export const DURABLE_SETTINGS = [
  'fsync = on',
  'synchronous_commit = on',
  'shared_buffers = 128MB',
  'max_wal_size = 1GB',
]

let server: Promise<PostgresServer> | undefined

/** Returns the shared server, which is started once and exits with this process. */
export function postgresServer(): Promise<PostgresServer> {
  server ??= PostgresServer.start({ settings: DURABLE_SETTINGS })
  return server
}

/** Opens a pool of 10 connections. It has no idle timeout, so they stay open while other subjects run. */
export async function postgresPool(defer: Defer, server?: PostgresServer): Promise<pg.Pool> {
  const { url } = server ?? (await postgresServer())
  const pool = new pg.Pool({ connectionString: url, max: 10, idleTimeoutMillis: 0 }).on('error', () => {})
  defer(() => pool.end())
  return pool
}

/** Drops all tables on the shared server, and returns a pool. */
export async function emptyPostgres(defer: Defer): Promise<pg.Pool> {
  const pool = await postgresPool(defer)
  await pool.query('drop schema public cascade; create schema public')
  return pool
}
