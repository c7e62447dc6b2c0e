import { Test, type TestingModule } from '@nestjs/testing'
import { StaleTokenError } from 'holdfast'
import { runInTransaction } from 'typeorm-transactional'
import { AppModule } from './app.module'
import { Holdfast } from './holdfast.module'
import { PriceHistoryJob } from './price-history.job'
import { PricesService } from './prices.service'

let app: TestingModule
let prices: PricesService

beforeAll(async () => {
  app = await Test.createTestingModule({ imports: [AppModule] }).compile()
  await app.init()
  prices = app.get(PricesService)
})
afterAll(() => app.close())

it('returns the new price after a change', async () => {
  await prices.set('coffee', 400)
  expect(await prices.get('coffee')).toBe(400)
  await prices.set('coffee', 450)
  expect(await prices.get('coffee')).toBe(450)
})

it('does not cache a price that is rolled back', async () => {
  await prices.set('milk', 120)
  const failing = runInTransaction(async () => {
    await prices.set('milk', 1)
    expect(await prices.get('milk')).toBe(1)
    throw new Error('a later step fails')
  })
  await expect(failing).rejects.toThrow('a later step fails')
  expect(await prices.get('milk')).toBe(120)
})

it('refuses the history of a process that has lost its lease', async () => {
  const { leases } = app.get(Holdfast)
  const job = app.get(PriceHistoryJob)
  const lost = await leases.hold('price-history-test', ({ grant }) => grant)
  await leases.hold('price-history-test', ({ grant }) => job.record(grant, new Date()))
  await expect(job.record(lost, new Date())).rejects.toThrow(StaleTokenError)
})
