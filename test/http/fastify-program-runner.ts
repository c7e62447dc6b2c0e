// Runs generated Fastify programs on sockets in memory and in virtual time, so that every run has the same result.
import { Duplex } from 'node:stream'
import type { FastifyError, FastifyInstance, FastifyReply } from 'fastify'
import { type FastifyIdempotentHooks, fastifyIdempotent } from '../../src/http/index.js'
import type { Records } from '../../src/idempotency/index.js'
import { memoryRecords } from '../../src/stores/memory/index.js'
import { VirtualClock } from '../../src/testing/index.js'
import {
  type Actions,
  DELAYS,
  ERROR_HANDLERS,
  fail,
  GUARDS,
  HANDLERS,
  type Hook,
  ON_SEND_HOOKS,
  type Program,
  RESPONSE_BYTES_MAX,
} from './fastify-programs.js'
import type { CreateFastify } from './fastify-releases.js'

/** The observations of one request. */
export class Outcome {
  /** 0 if the client got no response. */
  status = 0
  body = ''
  handlerRuns = 0
  handlerFinishes = 0
  /** How often Fastify began to write a response. */
  responses = 0
  unhandledRejections = 0
  isRefused = false
}

export type Outcomes = readonly [first: Outcome, retry: Outcome]

/** Longer than all attempts to record a response in a failing store. */
const REQUEST_MS = 50_000

/** Sends each program a request and its retry. The programs share an application, because its start is slow. */
export async function runPrograms(
  fastify: CreateFastify,
  programs: readonly Program[],
  mode: 'plain' | 'idempotent',
): Promise<Outcomes[]> {
  const app = fastify({ pluginTimeout: 0 })
  const routes = programs.map((program, index) => new Route(program, `/${index}`))
  for (const route of routes) {
    app.register(async (child) => route.addTo(child, mode === 'plain' ? {} : route.idempotentHooks()), {
      prefix: route.prefix,
    })
  }
  await app.ready()
  const outcomes: Outcomes[] = []
  for (const route of routes) outcomes.push([await route.request(app), await route.request(app, 'never')])
  await app.close()
  return outcomes
}

/** One program, which handles one request at a time. */
class Route {
  readonly prefix: string
  readonly #program: Program
  readonly #clock = new VirtualClock()
  #outcome = new Outcome()
  #hangUp: Program['hangUp'] = 'never'

  constructor(program: Program, prefix: string) {
    this.#program = program
    this.prefix = prefix
  }

  readonly #wait = (ms: number): Promise<void> => new Promise((resolve) => this.#clock.setTimer(ms, resolve))

  idempotentHooks(): FastifyIdempotentHooks {
    const { storeMs, failingCall } = this.#program
    const memory = memoryRecords({ clock: this.#clock })
    const call = async <T>(name: Program['failingCall'], send: () => Promise<T>): Promise<T> => {
      if (storeMs > 0) await this.#wait(storeMs)
      return name === failingCall ? fail() : await send()
    }
    const records: Records = {
      ...memory,
      begin: (...all) => call('begin', () => memory.begin(...all)),
      finish: (...all) => call('finish', () => memory.finish(...all)),
    }
    return fastifyIdempotent(records, { scope: () => 'ada', clock: this.#clock, responseBytesMax: RESPONSE_BYTES_MAX })
  }

  addTo(app: FastifyInstance, { preHandler, onSend }: Partial<FastifyIdempotentHooks>): void {
    const program = this.#program
    const guard = (hook?: Hook) =>
      hook && ((_request: unknown, reply: FastifyReply, done: () => void) => hook(this.#actions(reply), done))
    const withBody = (hook?: Hook) =>
      hook &&
      ((_request: unknown, reply: FastifyReply, body: unknown, done: () => void) =>
        hook(this.#actions(reply), done, body))
    const hooks = {
      onRequest: [guard(({ reply }) => this.#watch(reply)), guard(GUARDS[program.onRequest])],
      preHandler: [guard(GUARDS[program.guardBefore]), preHandler, guard(GUARDS[program.guardAfter])],
      preSerialization: [withBody(DELAYS[program.preSerialization])],
      onSend: [withBody(ON_SEND_HOOKS[program.onSendBefore]), onSend, withBody(ON_SEND_HOOKS[program.onSendAfter])],
      onError: [withBody(DELAYS[program.onError])],
    }
    const routeHooks: Record<string, unknown> = {}
    for (const [name, list] of Object.entries(hooks)) {
      const present = list.filter((hook) => hook !== undefined)
      if (program.addedWith === 'route') routeHooks[name] = present
      else for (const hook of present) app.addHook(name as never, hook as never)
    }
    const onError = ERROR_HANDLERS[program.errorHandler]
    if (onError)
      app.setErrorHandler<FastifyError>(({ statusCode = 500 }, _request, reply) =>
        onError(this.#actions(reply), statusCode),
      )
    if (program.handler === 'notFound') app.setNotFoundHandler((_request, reply) => void reply.code(404).send('none'))
    const handler = (_request: unknown, reply: FastifyReply): unknown => {
      this.#outcome.handlerRuns++
      return HANDLERS[program.handler](this.#actions(reply))
    }
    app.route({ ...routeHooks, method: program.method, url: '/orders', handler })
  }

  async request(app: FastifyInstance, hangUp = this.#program.hangUp): Promise<Outcome> {
    this.#outcome = new Outcome()
    this.#hangUp = hangUp
    let received = ''
    const socket = new Duplex({
      read() {},
      write(bytes, _encoding, done) {
        received += bytes
        done()
      },
    })
    const countRejection = (): void => void this.#outcome.unhandledRejections++
    process.on('unhandledRejection', countRejection)
    app.server.emit('connection', socket)
    socket.push(`${this.#program.method} ${this.prefix}/orders HTTP/1.1\r\nHost: shop\r\nIdempotency-Key: k\r\n\r\n`)
    await this.#clock.advance(REQUEST_MS)
    const outcome = { ...this.#outcome, ...parseResponse(received) }
    socket.destroy()
    await this.#clock.settle()
    process.off('unhandledRejection', countRejection)
    return outcome
  }

  /** Counts the responses, and lets the client hang up. */
  async #watch(reply: FastifyReply): Promise<void> {
    const [outcome, hangUp] = [this.#outcome, this.#hangUp]
    const { send, raw, request } = reply
    const { writeHead } = raw
    raw.writeHead = (...all: unknown[]) => {
      outcome.responses++
      return Reflect.apply(writeHead, raw, all)
    }
    reply.send = (body) => {
      if (typeof hangUp === 'number') this.#clock.setTimer(hangUp, () => request.socket.destroy())
      return send.call(reply, body)
    }
    if (hangUp === 'atStart') request.socket.destroy()
    await this.#wait(1)
  }

  #actions(reply: FastifyReply): Actions {
    const outcome = this.#outcome
    return {
      reply,
      wait: this.#wait,
      send: (body = { paid: 1 }) => reply.code(201).send(body),
      refuse(status = 403, body = { refused: 1 }) {
        outcome.isRefused = true
        return reply.code(status).send(body)
      },
      finish: () => void outcome.handlerFinishes++,
    }
  }
}

function parseResponse(text: string): Pick<Outcome, 'status' | 'body'> {
  const chunkFraming = /\r\n([\da-f]+\r\n)?/g
  return {
    status: Number(text.split(' ')[1] ?? 0),
    body: text.slice(text.indexOf('\r\n\r\n') + 2).replace(chunkFraming, ''),
  }
}
