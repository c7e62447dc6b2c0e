// The guides and example apps recommend middleware options for payments. These tests run each published copy of those
// options against a payment provider that fails once.
import { createServer } from 'node:http'
import express from 'express'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { expressIdempotent } from '../../src/http/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { readPaymentOptions } from './payment-options.js'
import { listen } from './servers.js'

describe.each([
  'docs/guides/http.md',
  'docs/guides/checkout.md',
  'examples/express/src/app.js',
  'examples/fastify/src/routes.ts',
])('%s', (path) => {
  /** The first charge throws an error with this `statusCode`, as Stripe's SDK does. Later charges succeed. */
  async function startShop(statusCode: number) {
    const charge = vi.fn().mockRejectedValueOnce(Object.assign(new Error('the charge failed'), { statusCode }))
    const options: object = new Function(`return { ${readPaymentOptions(path)} }`)()
    const idempotent = expressIdempotent(memoryRecords(), { scope: () => 'ada', ...options })
    const app = express().post('/', idempotent, async (_req, res) => {
      await charge()
      res.sendStatus(201)
    })

    const { send, close } = await listen(createServer(app))
    onTestFinished(close)
    /** Always uses the same idempotency key, and returns the status. */
    const pay = async (amount: number): Promise<number> =>
      (await send(`/?amount=${amount}`, { method: 'POST', headers: { 'idempotency-key': 'order-1' } })).status
    return { charge, pay }
  }

  it.each([409, 429, 500, 503])(
    'after the provider fails with %i, retries complete the payment once',
    async (status) => {
      const { charge, pay } = await startShop(status)

      expect(await pay(100)).toBe(status)
      expect(await pay(100)).toBe(201)
      expect(await pay(100)).toBe(201)
      expect(charge).toHaveBeenCalledTimes(2)
    },
  )

  it.each([409, 429, 500])(
    'after the provider fails with %i, the key is rejected for another amount',
    async (status) => {
      const { pay } = await startShop(status)

      expect(await pay(100)).toBe(status)
      expect(await pay(200)).toBe(422)
    },
  )

  it.each([402, 422])(
    'if the provider declines with %i, a retry gets that status without another charge',
    async (status) => {
      const { charge, pay } = await startShop(status)

      expect(await pay(100)).toBe(status)
      expect(await pay(100)).toBe(status)
      expect(charge).toHaveBeenCalledOnce()
    },
  )
})
