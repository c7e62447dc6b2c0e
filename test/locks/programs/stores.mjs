// Connects to a store by URL, for the tests on real servers and for the programs that they start.

/** Returns the store, and a function that closes its database client. */
export async function connect(url) {
  const { protocol, hostname: host, port, pathname: path } = new URL(url)

  if (protocol === 'sqlite:') {
    const { DatabaseSync } = await import('@photostructure/sqlite')
    const { sqliteStore } = await import('holdfast/sqlite')
    return { store: sqliteStore({ path, Database: DatabaseSync }), end() {} }
  }

  if (protocol === 'mysql:') {
    const pool = (await import('mysql2/promise')).createPool(url)
    return { store: (await import('holdfast/mysql')).mysqlStore(pool), end: () => pool.end() }
  }

  if (protocol.startsWith('postgres')) {
    const pool = new (await import('pg')).default.Pool({ connectionString: url, max: 2 }).on('error', () => {})
    return { store: (await import('holdfast/postgres')).postgresStore(pool), end: () => pool.end() }
  }

  const { Cluster, Redis } = await import('ioredis')
  // With many processes starting at once, the default of one second is too short, and ioredis prints an error.
  const options = { slotsRefreshTimeout: 20_000 }
  const client = protocol === 'redis-cluster:' ? new Cluster([{ host, port: Number(port) }], options) : new Redis(url)
  await client.ping()
  return { store: (await import('holdfast/redis')).redisStore(client), end: () => client.disconnect() }
}
