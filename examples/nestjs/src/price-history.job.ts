import { Injectable } from '@nestjs/common'
import type { Grant } from 'holdfast'
import { DataSource } from 'typeorm'
import { Holdfast } from './holdfast.module'

@Injectable()
export class PriceHistoryJob {
  constructor(
    private readonly holdfast: Holdfast,
    private readonly dataSource: DataSource,
  ) {}

  onApplicationBootstrap() {
    const nightly = { cron: process.env.HISTORY_CRON ?? '0 3 * * *', timezone: 'Europe/Berlin' }
    const options = { finishOnShutdown: true, maxHoldMs: 3_600_000 }
    this.holdfast.leases.schedule('price-history', nightly, options, (run) => this.record(run.grant, run.scheduledFor))
  }

  record(grant: Grant, night: Date) {
    return this.dataSource.transaction(async (tx) => {
      await this.holdfast.fence.admit(tx, grant)
      // The table has `primary key (night, product)`, so a repeated run adds no second row.
      await tx.query('insert into price_history select $1, product, cents from prices on conflict do nothing', [night])
    })
  }
}
