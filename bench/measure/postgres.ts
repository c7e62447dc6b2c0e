// The Postgres server of a benchmark, which waits for the disk at each commit, and pools for it.
import pg from 'pg'
import { PostgresServer } from '../../test/servers/postgres.js'
import type { Defer } from '../harness/benchmark.js'

export const DURABLE = ['fsync = on', 'synchronous_commit = on', 'shared_buffers = 128MB', 'max_wal_size = 1GB']

let server: Promise<PostgresServer> | undefined

/** The server, which is started once and ends with this process. */
export function postgresServer(): Promise<PostgresServer> {
  server ??= PostgresServer.start({ settings: DURABLE })
  return server
}

/** A pool of 10 connections, which stay open while other subjects run. */
export async function postgresPool(defer: Defer, server?: PostgresServer): Promise<pg.Pool> {
  const { url } = server ?? (await postgresServer())
  const pool = new pg.Pool({ connectionString: url, max: 10, idleTimeoutMillis: 0 }).on('error', () => {})
  defer(() => pool.end())
  return pool
}

/** A pool on a database without tables. */
export async function emptyPostgres(defer: Defer): Promise<pg.Pool> {
  const pool = await postgresPool(defer)
  await pool.query('drop schema public cascade; create schema public')
  return pool
}
