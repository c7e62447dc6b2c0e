import { Injectable, Module } from '@nestjs/common'
import { createLeases } from 'holdfast'
import { postgresFence, postgresRecords, postgresStore } from 'holdfast/postgres'
import { Pool } from 'pg'

@Injectable()
export class Holdfast {
  // Only for Holdfast. Your queries use another pool, so slow transactions cannot block renewals.
  readonly pool = new Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 5_000 })
  readonly leases = createLeases({ store: postgresStore(this.pool, { schema: 'holdfast' }) })
  readonly fence = postgresFence({ schema: 'holdfast' })
  readonly records = postgresRecords(this.pool, { schema: 'holdfast' })

  onModuleInit = () => this.fence.install(this.pool)

  // Stops the jobs when a test calls app.close().
  onModuleDestroy = () => this.leases.close().catch(console.error)

  async onApplicationShutdown() {
    await this.records.close()
    await this.pool.end()
  }
}

@Module({ providers: [Holdfast], exports: [Holdfast] })
export class HoldfastModule {}
