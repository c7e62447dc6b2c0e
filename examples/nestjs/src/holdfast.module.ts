import { Injectable, Module } from '@nestjs/common'
import { postgresHoldfast } from 'holdfast/setup'
import * as pg from 'pg'

@Injectable()
export class Holdfast {
  private readonly setup = postgresHoldfast(
    pg,
    { connectionString: process.env.DATABASE_URL, connectionTimeoutMillis: 5_000 },
    { schema: 'holdfast' }, // do not change it once you have deployed
  )
  readonly leases = this.setup.leases
  readonly fence = this.setup.fence
  readonly records = this.setup.records
  // Your ORM has its own pool, so this one is free for a cache that follows the database's changes.
  readonly pool = this.setup.pool

  // Stops the jobs when a test calls app.close().
  onModuleDestroy = () => this.leases.close().catch(console.error)

  onApplicationShutdown = () => this.setup.close()
}

@Module({ providers: [Holdfast], exports: [Holdfast] })
export class HoldfastModule {}
