import type { ExceptionFilter, INestApplication, NestInterceptor } from '@nestjs/common'
import { ConflictException, Controller, Post, UseInterceptors } from '@nestjs/common'
import { Test } from '@nestjs/testing'
import { memoryRecords } from 'holdfast/memory'
import { catchError, finalize, retry } from 'rxjs'
import { Holdfast } from './holdfast.module'
import { IdempotencyInterceptor } from './idempotency.interceptor'

const afterCharge = jest.fn()

@Controller()
class PaymentsController {
  private payments = 0

  @Post()
  @UseInterceptors(IdempotencyInterceptor)
  pay() {
    afterCharge()
    return { payment: ++this.payments }
  }
}

let app: INestApplication
let openTransactions: number
let filterErrors: unknown[]

const transaction: NestInterceptor = {
  intercept(_context, next) {
    openTransactions++
    return next.handle().pipe(
      catchError((cause) => Promise.reject(new Error('rolled back', { cause }))),
      finalize(() => openTransactions--),
    )
  },
}

// In an async filter, an error from a second response would end the process.
const filter: ExceptionFilter = {
  catch(_exception, host) {
    try {
      host.switchToHttp().getResponse().status(500).json({})
    } catch (error) {
      filterErrors.push(error)
    }
  },
}

beforeEach(async () => {
  openTransactions = 0
  filterErrors = []
  afterCharge.mockReset()
  const providers = [{ provide: Holdfast, useValue: { records: memoryRecords() } }]
  const module = await Test.createTestingModule({ controllers: [PaymentsController], providers }).compile()
  app = module.createNestApplication({ logger: false })
  app.use((request: { user?: string }, _response: unknown, next: () => void) => {
    request.user = 'ada'
    next()
  })
})
afterEach(() => app.close())

async function post(headers: Record<string, string>) {
  const response = await fetch(await app.getUrl(), { method: 'POST', headers })
  return [response.status, await response.json()]
}

async function expectRunReplayAndRejection(...innerInterceptors: NestInterceptor[]) {
  app.useGlobalInterceptors(transaction, ...innerInterceptors).useGlobalFilters(filter)
  await app.listen(0, '127.0.0.1')
  expect(await post({ 'idempotency-key': 'k' })).toEqual([201, { payment: 1 }])
  expect(await post({ 'idempotency-key': 'k' })).toEqual([201, { payment: 1 }])
  expect(await post({})).toMatchObject([400, { code: 'KEY_MISSING' }])
  expect({ openTransactions, filterErrors }).toEqual({ openTransactions: 0, filterErrors: [] })
}

it('lets an earlier interceptor end its transaction after a replay or a rejection', () => expectRunReplayAndRejection())

it('does not run again if an earlier interceptor retries a replay', async () => {
  const begin = jest.spyOn(app.get(Holdfast).records, 'begin')
  await expectRunReplayAndRejection({ intercept: (_context, next) => next.handle().pipe(retry(1)) })
  expect(begin).toHaveBeenCalledTimes(2)
})

it('keeps a replay intact if a session middleware delays its end', async () => {
  app.use((_request: unknown, response: { end(body: unknown): unknown }, next: () => void) => {
    const end = response.end.bind(response)
    response.end = (body) => setImmediate(end, body)
    next()
  })
  await expectRunReplayAndRejection()
})

it.each([
  ['an unexpected error', new Error('failed'), { code: 'UNKNOWN_OUTCOME' }],
  ["an SDK's 429", Object.assign(new Error('slow down'), { statusCode: 429 }), { statusCode: 429 }],
  ["the application's own 409", new ConflictException(), { statusCode: 409 }],
])('does not charge again after %s', async (_title, error, retryBody) => {
  afterCharge.mockImplementationOnce(() => {
    throw error
  })
  await app.listen(0, '127.0.0.1')
  await post({ 'idempotency-key': 'k' })

  const [, body] = await post({ 'idempotency-key': 'k' })

  expect(body).toMatchObject(retryBody)
  expect(afterCharge).toHaveBeenCalledTimes(1)
})
