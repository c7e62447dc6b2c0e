import { Module } from '@nestjs/common'
import { TypeOrmModule } from '@nestjs/typeorm'
import { DataSource } from 'typeorm'
import { addTransactionalDataSource, initializeTransactionalContext, StorageDriver } from 'typeorm-transactional'
import { CreatePrices1700000000000 } from './create-prices.migration'
import { Holdfast, HoldfastModule } from './holdfast.module'
import { LeasesController } from './leases.controller'
import { PaymentProvider } from './payment-provider'
import { PaymentsController } from './payments.controller'
import { Price } from './price.entity'
import { PriceHistoryJob } from './price-history.job'
import { PricesController } from './prices.controller'
import { PricesService } from './prices.service'

initializeTransactionalContext({ storageDriver: StorageDriver.AUTO })

@Module({
  imports: [
    HoldfastModule,
    TypeOrmModule.forRoot({
      type: 'postgres',
      url: process.env.DATABASE_URL,
      entities: [Price],
      migrations: [CreatePrices1700000000000],
    }),
  ],
  controllers: [PricesController, PaymentsController, LeasesController],
  providers: [PricesService, PriceHistoryJob, PaymentProvider],
})
export class AppModule {
  constructor(
    private readonly holdfast: Holdfast,
    private readonly dataSource: DataSource,
  ) {
    addTransactionalDataSource(dataSource)
  }

  // Processes that start together migrate one after the other.
  async onModuleInit() {
    await this.holdfast.leases.hold('migrations', { waitMs: 300_000 }, () => this.dataSource.runMigrations())
    await this.holdfast.records.install() // onceInTransaction does not create its table
  }

  // A provider can disconnect in any hook, as a PrismaService does in this one, because main.ts ends the jobs first.
  async onModuleDestroy() {
    await this.dataSource.destroy()
  }
}
