// Runs Fastify programs with and without the idempotency hooks. The hooks must not change whether a handler runs, whether
// it finishes, or what the client gets. `HOLDFAST_SEED=2` generates other programs.
import { beforeAll, describe, expect, it, vi } from 'vitest'
import { type Outcomes, runPrograms } from './fastify-program-runner.js'
import { describeProgram, generatePrograms, type Program, SIMPLEST_PROGRAM } from './fastify-programs.js'
import { FASTIFY_RELEASES } from './fastify-releases.js'

const SEED = Number(process.env.HOLDFAST_SEED ?? 1)
const PROGRAMS = 200

/** Such a program is no standard for the hooks. */
const isBroken = (plain: Outcomes): boolean =>
  plain.some((one) => one.unhandledRejections > 0 || one.responses > 1 || (one.isRefused && one.handlerRuns > 0)) ||
  (plain[1].status > 0 && plain[1].body === '')

/** Names the first way in which the hooks make a program worse, apart from what idempotency keys are meant to change. */
function verdictOf(program: Program, [plain, plainRetry]: Outcomes, [first, retry]: Outcomes) {
  const hasKey = program.method === 'POST'
  if (isBroken([plain, plainRetry])) return 'broken in plain Fastify'
  if (first.handlerRuns > plain.handlerRuns || retry.handlerRuns > plainRetry.handlerRuns) return 'the handler runs'
  if (first.responses > 1 || retry.responses > 1) return 'a second response'
  if (first.unhandledRejections + retry.unhandledRejections > 0) return 'an unhandled rejection'
  if (hasKey && program.failingCall === 'begin') {
    const isRejected = first.handlerRuns === 0 && (retry.status >= 400 || retry.isRefused)
    return isRejected ? 'same' : 'no error for a failed store'
  }
  if (first.handlerRuns < plain.handlerRuns) return 'the handler is skipped'
  if (first.handlerFinishes < plain.handlerFinishes) return 'the handler never finishes'
  if (program.hangUp === 'never' && (first.status !== plain.status || first.body !== plain.body))
    return 'another response'
  if (hasKey && plainRetry.status < 400 && first.handlerRuns + retry.handlerRuns > 1) return 'the retry runs again'
  const isUnrecorded = program.failingCall === 'finish' || /Large|Stalled/.test(program.handler)
  if (hasKey && isUnrecorded) return 'same'
  const isRetrySame = retry.status === plainRetry.status && (retry.status >= 500 || retry.body === plainRetry.body)
  return isRetrySame ? 'same' : 'another response to the retry'
}

type Verdict = ReturnType<typeof verdictOf>

interface Difference {
  readonly name: string
  readonly verdicts: readonly Verdict[]
  appliesTo(program: Program): boolean
  readonly example: Partial<Program>
}

const OTHER_RESPONSES: readonly Verdict[] = ['another response', 'another response to the retry']
const isSlow = (onSend: string): boolean => onSend === 'slow' || onSend === 'streams'
/** Whether a guard or a handler sends a response, and continues without awaiting the reply. */
const continues = (form: string): boolean => /^sends(?!Sync|Later)/.test(form)

/** These apply only to requests with a key. */
const ACCEPTED: readonly Difference[] = [
  {
    // The response is recorded before it is sent, so the handler waits for the end of the stream.
    name: 'a stream that never ends',
    verdicts: ['the handler never finishes', 'another response'],
    appliesTo: ({ handler }) => handler === 'awaitsStalledStream',
    example: { handler: 'awaitsStalledStream', onSendAfter: 'throws' },
  },
  {
    // `reply.sent` is false while a slow hook has the response. Plain Fastify has the same race, at another moment.
    name: 'a race with a slow hook',
    verdicts: ['the handler runs', 'a second response', ...OTHER_RESPONSES],
    appliesTo: ({ handler, guardAfter, onSendBefore, onSendAfter }) =>
      [handler, guardAfter].some(continues) && [onSendBefore, onSendAfter].some(isSlow),
    example: { guardAfter: 'sendsThenWaits', onSendAfter: 'slow' },
  },
  {
    // If it throws for the error response too, Holdfast's hook sees no response.
    name: 'an earlier onSend hook that throws',
    verdicts: ['another response to the retry'],
    appliesTo: ({ onSendBefore }) => onSendBefore === 'throws',
    example: { handler: 'throws400', onSendBefore: 'throws' },
  },
  {
    // The error comes while an async hook has the response, so the run counts as failed.
    name: 'an error that overtakes the response',
    verdicts: OTHER_RESPONSES,
    appliesTo: ({ handler, preSerialization, onSendBefore, onSendAfter }) =>
      handler.startsWith('sendsThenThrows') &&
      [preSerialization, onSendBefore, onSendAfter].some((hook) => hook !== 'none'),
    example: { handler: 'sendsThenThrowsSync', onSendBefore: 'async', errorHandler: 'slow' },
  },
  {
    // The second refusal waits for the store, so the status of the other one can win.
    name: 'two hooks that both refuse',
    verdicts: OTHER_RESPONSES,
    appliesTo: ({ onRequest, guardBefore, guardAfter }) =>
      [onRequest, guardBefore].some(continues) && (continues(guardAfter) || guardAfter === 'throws'),
    example: { guardBefore: 'sendsError', guardAfter: 'sends', errorHandler: 'slow' },
  },
]

const acceptedAs = (program: Program, verdict: Verdict): string | undefined =>
  ACCEPTED.find(
    ({ verdicts, appliesTo }) => program.method === 'POST' && verdicts.includes(verdict) && appliesTo(program),
  )?.name

const NAMED: Record<string, Partial<Program>> = {
  'a later hook that sends 403 skips the handler': { guardAfter: 'sends' },
  'a later hook that sends 202 skips the handler': { guardAfter: 'sendsAccepted' },
  'a refusal of a DELETE behind an async onSend hook skips the handler': {
    method: 'DELETE',
    guardAfter: 'sends',
    onSendAfter: 'async',
  },
  'a refusal of a DELETE by an async error handler skips the handler': {
    method: 'DELETE',
    guardAfter: 'sendsError',
    errorHandler: 'returns',
  },
  'an awaited refusal behind a slow onSend hook skips the handler': {
    guardAfter: 'awaitsThenWaits',
    onSendBefore: 'async',
    onSendAfter: 'slow',
  },
  'a refusal skips the handler if the client hangs up during the recording': {
    guardAfter: 'returnsReply',
    onSendAfter: 'slow',
    hangUp: 15,
  },
  'a handler of a DELETE that sends and throws responds once': { method: 'DELETE', handler: 'sendsThenThrowsSync' },
  'a transaction commits after an early hang-up': { handler: 'returnsReplyInTransaction', hangUp: 'atStart' },
  'a transaction commits after a hang-up during the recording': {
    handler: 'returnsReplyInTransaction',
    onSendAfter: 'slow',
    hangUp: 15,
  },
  'a transaction commits after a hang-up during a later hook': {
    handler: 'returnsReplyInTransaction',
    onSendAfter: 'streams',
    hangUp: 24,
  },
  'a file is deleted only after it has been read': { handler: 'awaitsFile' },
  'a file is deleted only after it has been read, behind an async hook': {
    handler: 'awaitsFile',
    onSendBefore: 'async',
  },
  'a file is deleted only after it has been read, despite a hang-up': {
    handler: 'awaitsFile',
    onSendBefore: 'awaits',
    hangUp: 1,
  },
  'a stream that fails after a hang-up ends its run': { handler: 'awaitsBrokenStream', hangUp: 1 },
  'the error of a later onSend hook is sent': { handler: 'awaitsReply', onSendAfter: 'throws' },
  'callNotFound responds with 404 if the hooks are added with addHook': { handler: 'notFound', addedWith: 'addHook' },
}

// The key of a DELETE and a failing store both cause warnings.
beforeAll(() => vi.spyOn(process, 'emitWarning').mockReturnValue().mockRestore)

describe.each(FASTIFY_RELEASES)('$name', ({ fastify }) => {
  async function compare(programs: readonly Program[]): Promise<{ program: Program; verdict: Verdict }[]> {
    const plain = await runPrograms(fastify, programs, 'plain')
    const idempotent = await runPrograms(fastify, programs, 'idempotent')
    return programs.map((program, at) => ({
      program,
      verdict: verdictOf(program, plain[at] as Outcomes, idempotent[at] as Outcomes),
    }))
  }

  it('the runner sees a streamed response, and its replay', async () => {
    const [outcomes] = await runPrograms(fastify, [{ ...SIMPLEST_PROGRAM, handler: 'awaitsFile' }], 'idempotent')
    const response = { status: 201, body: 'receipt', responses: 1 }
    expect(outcomes).toMatchObject([
      { ...response, handlerRuns: 1, handlerFinishes: 1 },
      { ...response, handlerRuns: 0 },
    ])
  })

  it.each(Object.entries(NAMED))('%s, as in plain Fastify', async (_title, parts) => {
    expect(await compare([{ ...SIMPLEST_PROGRAM, ...parts }])).toMatchObject([{ verdict: 'same' }])
  })

  it.each(ACCEPTED)('$name is a known difference from plain Fastify', async ({ name, example }) => {
    const results = await compare([{ ...SIMPLEST_PROGRAM, ...example }])
    expect(results.map(({ program, verdict }) => acceptedAs(program, verdict) ?? verdict)).toEqual([name])
  })

  it(`the programs of seed ${SEED} have only the known differences from plain Fastify`, async () => {
    const results = await compare(generatePrograms(PROGRAMS, SEED))
    const compared = results.filter(({ verdict }) => verdict !== 'broken in plain Fastify')
    const wrong = compared.filter(({ program, verdict }) => verdict !== 'same' && !acceptedAs(program, verdict))
    expect(wrong.map(({ program, verdict }) => `${verdict}: ${describeProgram(program)}`)).toEqual([])
    expect(compared.length).toBeGreaterThan(0.75 * PROGRAMS)
  })
})
