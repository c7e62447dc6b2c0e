// The response to a repeat, for each outcome of the first request, on every framework (see docs/guides/http.md).

import type { Socket } from 'node:net'
import { describe, expect, it, vi } from 'vitest'
import type { IdempotentOptions } from '../../src/http/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import { type Framework, frameworks, type RunningApp } from './servers.js'

/** Status, whether it is a replay, and the code of a refusal or the text. */
type Reply = readonly [status: number, replayed: boolean, text: string]

async function withShop(
  { start }: Framework,
  test: (
    shop: RunningApp['shop'],
    ask: (how: string, more?: { body?: string; signal?: AbortSignal }) => Promise<Reply>,
    state: () => Promise<string | undefined>,
  ) => Promise<void>,
  options: Omit<IdempotentOptions<never>, 'scope'> = {},
): Promise<void> {
  const records = memoryRecords()
  const running = await start(records, options)
  const headers = { 'idempotency-key': '"k"', 'content-type': 'application/json' }
  const ask = async (how: string, { body = '{"amount":100}', ...more } = {}): Promise<Reply> => {
    const init: RequestInit = { method: 'POST', redirect: 'manual', headers, body, ...more }
    const response = await running.send(`/payments?how=${how}`, init)
    const text = await response.text()
    const isProblem = response.headers.get('content-type')?.includes('problem+json')
    const replayed = response.headers.get('idempotency-replayed') === 'true'
    return [response.status, replayed, isProblem ? (JSON.parse(text) as { code: string }).code : text]
  }
  try {
    await test(running.shop, ask, async () => (await records.inspect('anonymous:k'))?.state)
  } finally {
    await running.close()
  }
}

describe.each(frameworks)('$name', (framework) => {
  it.each([200, 201, 302, 500, 503, 599])('a repeat gets the same response after %i', (status) =>
    withShop(framework, async (shop, ask) => {
      const how = `status-${status}`
      expect(await ask(how)).toEqual([status, false, '{"id":1}'])
      expect(await ask(how)).toEqual([status, true, '{"id":1}'])
      expect(shop.effects).toBe(1)
    }),
  )

  it.each([204, 304])('a repeat gets the same response after %i, which has no body', (status) =>
    withShop(framework, async (shop, ask) => {
      expect(await ask(`empty-${status}`)).toEqual([status, false, ''])
      expect(await ask(`empty-${status}`)).toEqual([status, true, ''])
      expect(shop.effects).toBe(1)
    }),
  )

  it.each([400, 404, 409, 499])('a repeat runs again after %i, also with another payload', (status) =>
    withShop(framework, async (shop, ask) => {
      const how = `status-${status}`
      expect(await ask(how)).toEqual([status, false, '{"id":1}'])
      expect(await ask(how)).toEqual([status, false, '{"id":2}'])
      expect(await ask(how, { body: '{"amount":1}' })).toEqual([status, false, '{"id":3}'])
      expect(shop.effects).toBe(3)
    }),
  )

  it('409 while the first runs', () =>
    withShop(framework, async (shop, ask) => {
      let open = () => {}
      shop.gate = new Promise((resolve) => {
        open = resolve
      })
      const first = ask('plain')
      await expect.poll(() => shop.effects).toBe(1)
      expect(await ask('plain')).toEqual([409, false, 'IN_PROGRESS'])
      expect(await ask('plain', { body: '{"amount":1}' })).toEqual([422, false, 'KEY_REUSED'])
      open()
      expect(await first).toEqual([201, false, '{"id":1}'])
    }))

  it('422 with another payload, after a 5xx as after a success', () =>
    withShop(framework, async (shop, ask) => {
      await ask('status-500')
      expect(await ask('status-500', { body: '{"amount":1}' })).toEqual([422, false, 'KEY_REUSED'])
      expect(shop.effects).toBe(1)
    }))

  it('500 after a handler that threw: it may have had its effect', () =>
    withShop(framework, async (shop, ask, state) => {
      expect((await ask('throw'))[0]).toBe(500)
      expect(await state()).toBe('unknown')
      expect(await ask('throw')).toEqual([500, false, 'UNKNOWN_OUTCOME'])
      expect(shop.effects).toBe(1)
    }))

  it('500 after a handler that never answered a client, which went away', () => {
    const clock = new VirtualClock()
    return withShop(
      framework,
      async (shop, ask, state) => {
        const controller = new AbortController()
        const first = ask('never', { signal: controller.signal }).catch(() => 'gone')
        await expect.poll(() => shop.effects).toBe(1)
        const { pending } = clock
        controller.abort()
        expect(await first).toBe('gone')
        await expect.poll(() => clock.pending).toBe(pending + 1) // the server has seen the disconnect
        await clock.advance(59_000)
        expect(await ask('never')).toEqual([409, false, 'IN_PROGRESS'])
        await clock.advance(2_000)
        await expect.poll(state).toBe('unknown')
        expect(await ask('never')).toEqual([500, false, 'UNKNOWN_OUTCOME'])
        expect(await ask('never', { body: '{}' })).toEqual([422, false, 'KEY_REUSED'])
        expect(shop.effects).toBe(1)
      },
      { clock },
    )
  })

  it('500 after a handler that never answered a client, which had disconnected before the handler began', () => {
    const clock = new VirtualClock()
    const client = new AbortController()
    type Source = { signal?: AbortSignal; req?: { raw?: Request }; socket?: Socket }
    const scope = async ({ signal, req, socket }: Source) => {
      if (!client.signal.aborted) {
        client.abort()
        await (socket
          ? new Promise((resolve) => socket.once('close', resolve))
          : vi.waitUntil(() => (req?.raw?.signal ?? signal)?.aborted, 20_000))
      }
      return 'anonymous'
    }
    const options = { clock, scope }
    return withShop(
      framework,
      async (shop, ask, state) => {
        await expect(ask('never', { signal: client.signal })).rejects.toThrow()
        await vi.waitUntil(() => shop.effects === 1, 20_000)
        await clock.advance(61_000)
        await expect.poll(state).toBe('unknown')
      },
      options,
    )
  })

  it('runs after an unknown outcome where onUnknown says so', () =>
    withShop(
      framework,
      async (shop, ask) => {
        await ask('status-504')
        expect(await ask('status-504')).toEqual([504, false, '{"id":2}'])
        expect(shop.runs[1]).toMatchObject({ attempt: 2, afterUnknown: true })
      },
      { onUnknown: 'run', decide: () => 'unknown' },
    ))

  it('decide is asked about every answer, and about a handler that threw', () =>
    withShop(
      framework,
      async (shop, ask) => {
        for (const how of ['status-201', 'status-500', 'throw']) {
          await ask(how)
          expect((await ask(how))[1]).toBe(false)
        }
        expect(shop.effects).toBe(6)
      },
      { decide: () => 'forget' },
    ))
})

describe.each(frameworks.filter(({ name }) => /Express|Fastify/.test(name)))('$name', (framework) => {
  it.each(['late-throw', 'twice'])('the first answer, whole, when the handler goes on: %s', (how) =>
    withShop(framework, async (shop, ask) => {
      expect(await ask(how)).toEqual([201, false, '{"id":1}'])
      expect(await ask(how)).toEqual([201, true, '{"id":1}'])
      expect(shop.effects).toBe(1)
    }),
  )
})

// A web-standard handler has no framework that makes an answer of its error.
describe.each(frameworks.filter(({ name }) => name !== 'web-standard handler'))('$name', (framework) => {
  it('the answer again after an error that names its status, 503', () =>
    withShop(framework, async (shop, ask) => {
      const [first, again] = [await ask('throw-503'), await ask('throw-503')]
      expect([first[0], again[0], again[1]]).toEqual([503, 503, true])
      expect(shop.effects).toBe(1)
    }))
})
