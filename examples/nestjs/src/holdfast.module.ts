import { Injectable, Module } from '@nestjs/common'
import { createLeases } from 'holdfast'
import { createCache } from 'holdfast/cache'
import { postgresFence, postgresStore } from 'holdfast/postgres'
import { Pool } from 'pg'

@Injectable()
export class Holdfast {
  readonly pool = new Pool({ connectionString: process.env.DATABASE_URL })
  readonly leases = createLeases({ store: postgresStore(this.pool, { schema: 'holdfast' }) })
  readonly fence = postgresFence({ schema: 'holdfast' })
  readonly cache = createCache()

  onModuleInit = () => this.fence.install(this.pool)
  // Running jobs finish here, while TypeORM is still connected.
  beforeApplicationShutdown = () => this.leases.close()
  // The HTTP server has closed, so no request needs the cache.
  onApplicationShutdown = () => this.cache.close().finally(() => this.pool.end())
}

@Module({ providers: [Holdfast], exports: [Holdfast] })
export class HoldfastModule {}
