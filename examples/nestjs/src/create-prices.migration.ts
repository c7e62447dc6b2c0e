import type { MigrationInterface, QueryRunner } from 'typeorm'

export class CreatePrices1700000000000 implements MigrationInterface {
  async up(runner: QueryRunner) {
    await runner.query('create table prices (product text primary key, cents int not null)')
    await runner.query(
      'create table price_history (night timestamptz, product text, cents int, primary key (night, product))',
    )
  }

  async down(runner: QueryRunner) {
    await runner.query('drop table prices, price_history')
  }
}
