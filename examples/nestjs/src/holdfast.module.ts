import { Injectable, Module } from '@nestjs/common'
import { createLeases } from 'holdfast'
import { createCache, typeormTransactions } from 'holdfast/cache'
import { postgresFence, postgresRecords, postgresStore } from 'holdfast/postgres'
import { Pool } from 'pg'
import { DataSource } from 'typeorm'

@Injectable()
export class Holdfast {
  // Only for Holdfast. Your queries use TypeORM's pool, so slow transactions cannot block renewals.
  readonly pool = new Pool({ connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 5_000 })
  readonly leases = createLeases({ store: postgresStore(this.pool, { schema: 'holdfast' }) })
  readonly fence = postgresFence({ schema: 'holdfast' })
  readonly records = postgresRecords(this.pool, { schema: 'holdfast' })
  readonly cache = createCache({ ambientTransactions: typeormTransactions(() => this.dataSource.manager) })

  constructor(private readonly dataSource: DataSource) {}

  onModuleInit = () => this.fence.install(this.pool)

  // Running jobs finish here, so call this before app.close().
  async close() {
    await this.leases.close().catch(console.error)
    await Promise.all([this.cache.close().catch(console.error), this.records.close()])
  }

  async onApplicationShutdown() {
    await this.close() // for tests that only call app.close()
    await this.pool.end()
  }
}

@Module({ providers: [Holdfast], exports: [Holdfast] })
export class HoldfastModule {}
