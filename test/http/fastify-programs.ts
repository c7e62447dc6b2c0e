// Generates random Fastify programs from a seed, for fastify-like-plain.test.ts. A program is one route with its hooks,
// a store, and a client that may disconnect. Each of these parts takes one of the forms that this file lists.
import { PassThrough, Readable } from 'node:stream'
import type { FastifyReply } from 'fastify'
import { seededRandom } from '../../src/testing/index.js'

/** The operations that the hooks and the handler can perform during one request. */
export interface Actions {
  readonly reply: FastifyReply
  wait(ms: number): Promise<void>
  /** Responds with 201. */
  send(body?: unknown): FastifyReply
  /** Rejects the request with `status`, by default 403. The handler must not run afterwards. */
  reject(status?: number, body?: unknown): FastifyReply
  /** Stands for the last step of a handler, such as a commit. */
  finish(): void
}

export type Hook = (actions: Actions, done: () => void, body?: unknown) => unknown

export const RESPONSE_BYTES_MAX = 200

export function fail(statusCode?: number): never {
  throw Object.assign(new Error('failed'), { statusCode })
}

/** Calls `read` for its only chunk, 7 ms after the stream is first read. */
function slowStream({ wait }: Actions, read: () => unknown): Readable {
  async function* chunks(): AsyncGenerator<unknown> {
    yield await wait(7).then(read)
  }
  return Readable.from(chunks())
}

/** Hooks that do nothing but delay the request, each by a different amount. */
export const DELAYS = {
  none: undefined,
  sync: (_actions, done) => done(),
  async: async () => {},
  awaits: async () => void (await null),
  slow: ({ wait }) => wait(10),
} satisfies Record<string, Hook | undefined>

/** Hooks that run before the handler, such as authentication. Some of them reject the request. */
export const GUARDS = {
  ...DELAYS,
  throws: async () => fail(401),
  sendsSync: ({ reject }) => void reject(),
  sends: async ({ reject }) => void reject(),
  sendsAccepted: async ({ reject }) => void reject(202),
  sendsError: async ({ reject }) => void reject(401, new Error('not logged in')),
  async sendsThenWaits({ reject, wait }) {
    reject()
    await wait(25)
  },
  returnsReply: async ({ reject }) => reject(),
  async awaitsThenWaits({ reject, wait }) {
    await reject()
    await wait(25)
  },
} satisfies Record<string, Hook | undefined>

/** `throws` lets a 5xx pass, so that its own error can be sent. `streams` turns the body into a slow stream. */
export const ON_SEND_HOOKS = {
  ...DELAYS,
  throws: async ({ reply }) => void (reply.statusCode < 500 && fail()),
  streams: async (actions, _done, body) => (Object(body).length > 0 ? slowStream(actions, () => body) : body),
} satisfies Record<string, Hook | undefined>

async function sendAndFinish({ send, finish }: Actions, body?: unknown): Promise<void> {
  await send(body)
  finish()
}

function sendAndThrow({ send }: Actions): never {
  send()
  fail()
}

export const HANDLERS = {
  returns: async () => ({ paid: 1 }),
  throws: async () => fail(),
  throws400: async () => fail(400),
  notFound: async ({ reply }) => reply.callNotFound(),
  streams: async (actions) => slowStream(actions, () => 'receipt'),
  sendsSync: ({ send }) => void send(),
  sends: async ({ send }) => void send(),
  async sendsLater({ reply, wait, send, finish }) {
    void wait(5).then(() => void send())
    await reply
    finish()
  },
  async sendsThenWaits({ send, wait }) {
    send()
    await wait(25)
  },
  sendsThenThrows: async (actions) => sendAndThrow(actions),
  sendsThenThrowsSync: sendAndThrow,
  async sendsThenWaitsAndThrows({ send, wait }) {
    send()
    await wait(25)
    fail()
  },
  async sendsThenReturnsBody({ send }) {
    send()
    return { second: 1 }
  },
  returnsReplyInTransaction: ({ send, finish }) => (async () => send())().then(finish),
  awaitsReply: (actions) => sendAndFinish(actions),
  awaitsThenWaits: (actions) => sendAndFinish(actions).then(() => actions.wait(25)),
  awaitsBrokenStream: (actions) => sendAndFinish(actions, slowStream(actions, fail)),
  awaitsStalledStream: (actions) => sendAndFinish(actions, new PassThrough()),
  awaitsLargeStream(actions) {
    const stream = slowStream(actions, () => 'x'.repeat(2 * RESPONSE_BYTES_MAX))
    return sendAndFinish(actions, stream)
  },
  /** Like a handler that sends a temporary file, and deletes it afterwards. */
  async awaitsFile(actions) {
    let file = 'receipt'
    await actions.send(slowStream(actions, () => file))
    file = 'deleted'
    actions.finish()
  },
} satisfies Record<string, (actions: Actions) => unknown>

export const ERROR_HANDLERS = {
  none: undefined,
  sync: ({ reply }, status) => void reply.code(status).send({ sorry: 1 }),
  sends: async ({ reply }, status) => void reply.code(status).send({ sorry: 1 }),
  async returns({ reply }, status) {
    reply.code(status)
    return { sorry: 1 }
  },
  slow: ({ reply, wait }, status) => wait(10).then(() => reply.code(status).send({ sorry: 1 })),
  throws: async (_actions, status) => fail(status),
} satisfies Record<string, ((actions: Actions, status: number) => unknown) | undefined>

const listNames = <Forms extends object>(forms: Forms) => Object.keys(forms) as (keyof Forms)[]

/**
 * With the probability `chance`, a part gets a random one of its `forms`, and otherwise the first. "Before" and "after"
 * are relative to Holdfast's hook of the same kind.
 */
const PARTS = {
  handler: { chance: 1, forms: listNames(HANDLERS) },
  onRequest: { chance: 0.1, forms: listNames(GUARDS) },
  guardBefore: { chance: 0.15, forms: listNames(GUARDS) },
  guardAfter: { chance: 0.35, forms: listNames(GUARDS) },
  preSerialization: { chance: 0.15, forms: listNames(DELAYS) },
  onSendBefore: { chance: 0.45, forms: listNames(ON_SEND_HOOKS) },
  onSendAfter: { chance: 0.45, forms: listNames(ON_SEND_HOOKS) },
  onError: { chance: 0.1, forms: listNames(DELAYS) },
  errorHandler: { chance: 0.35, forms: listNames(ERROR_HANDLERS) },
  addedWith: { chance: 1, forms: ['route', 'addHook'] },
  /** The hooks ignore the idempotency key of a GET. */
  method: { chance: 0.4, forms: ['POST', 'GET'] },
  /** When the client disconnects. A number is the time after the first `reply.send`, in ms. */
  disconnect: { chance: 0.55, forms: ['never', 'atStart', 1, 15, 24, 90] },
  /** The latency of each call to the store. */
  storeLatencyMs: { chance: 0.3, forms: [20, 0, 60] },
  failingCall: { chance: 0.2, forms: ['none', 'begin', 'finish'] },
} as const

export type Program = { readonly [Part in keyof typeof PARTS]: (typeof PARTS)[Part]['forms'][number] }

/** `chooseIndex` picks the form of each part. */
function buildProgram(chooseIndex: (chance: number, formCount: number) => number): Program {
  const parts = Object.entries(PARTS).map(([part, { chance, forms }]) => [
    part,
    forms[chooseIndex(chance, forms.length)],
  ])
  return Object.fromEntries(parts)
}

export const SIMPLEST_PROGRAM: Program = buildProgram(() => 0)

export function generatePrograms(count: number, seed: number): Program[] {
  const random = seededRandom(seed)
  const chooseIndex = (chance: number, formCount: number): number =>
    random.unit() < chance ? Math.floor(random.unit() * formCount) : 0
  return Array.from({ length: count }, () => buildProgram(chooseIndex))
}

/** Lists the parts that differ from the simplest program. */
export const describeProgram = (program: Program): string =>
  listNames(PARTS)
    .filter((part) => program[part] !== SIMPLEST_PROGRAM[part])
    .map((part) => `${part}=${program[part]}`)
    .join(' ')
