import { Injectable, NotFoundException } from '@nestjs/common'
import type { Grant } from 'holdfast'
import { createCache, typeormTransactions } from 'holdfast/cache'
import { fingerprintOf, onceInTransaction } from 'holdfast/idempotency'
import { postgresChanges } from 'holdfast/postgres'
import { DataSource } from 'typeorm'
import { Transactional } from 'typeorm-transactional'
import { Holdfast } from './holdfast.module'
import { Price } from './price.entity'

@Injectable()
export class PricesService {
  private readonly cache = createCache({ ambientTransactions: typeormTransactions(() => this.dataSource.manager) })
  private readonly cached

  constructor(
    private readonly holdfast: Holdfast,
    private readonly dataSource: DataSource,
  ) {
    this.cached = this.cache.namespace('prices', {
      load: async (product: string) => (await dataSource.manager.findOneBy(Price, { product }))?.cents,
    })
  }

  async onApplicationBootstrap() {
    // Each process caches in its own memory, and hears of the others' writes from Postgres.
    await this.cache.follow(postgresChanges(this.holdfast.pool, { schema: 'holdfast' }), {
      'public.prices': (row) => this.cached.invalidate(row.product),
    })
  }

  // Nest runs this hook after the jobs have ended, and before Holdfast's pool closes.
  async beforeApplicationShutdown() {
    await this.cache.close().catch((error) => {
      console.error(error)
      process.exitCode = 1
    })
  }

  get(product: string) {
    return this.cached.get(product)
  }

  async set(product: string, cents: number) {
    await this.cached.update(product, () => this.dataSource.manager.upsert(Price, { product, cents }, ['product']))
  }

  // The lock is outside the transaction, so it is released after the commit.
  raise(key: string, product: string, cents: number) {
    return this.holdfast.leases.hold(`price:${product}`, ({ grant }) => this.raiseWith(grant, key, product, cents))
  }

  // Await one statement at a time: a statement that outlives a rollback would commit without the fence.
  @Transactional()
  private async raiseWith(grant: Grant, key: string, product: string, cents: number) {
    const { fence, records } = this.holdfast
    const tx = this.dataSource.manager
    await fence.admit(tx, grant)
    // The idempotency key commits together with the price, so a retry cannot raise it twice.
    return onceInTransaction(tx, records, { key, fingerprint: fingerprintOf({ product, cents }) }, async () => {
      const before = await this.get(product) // inside a transaction, this reads the database
      if (before === undefined) throw new NotFoundException()
      await this.set(product, before + cents)
      return before + cents
    })
  }
}
