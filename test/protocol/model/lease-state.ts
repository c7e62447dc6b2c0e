// The state of the lease model, and functions that copy and compare it.
import { type KeyState, serializeKeyState } from './key-store.js'

export interface Message {
  readonly kind: 'acquire' | 'renew' | 'release' | 'withdraw' | 'granted' | 'refused' | 'renewed' | 'lost' | 'released'
  readonly to: number
  readonly claim: string
  /** Which attempt or renewal of the claim this is about. */
  readonly n: number
  /** The claim that ends in the same step: by a handover, or by a renewal that takes its place. */
  readonly replaces: string
  readonly token: number
  readonly text: string
}
export const isRequest = ({ kind }: Pick<Message, 'kind'>) =>
  kind === 'acquire' || kind === 'renew' || kind === 'release' || kind === 'withdraw'

/** A lost lease: its work may be winding down, its claim may have to be withdrawn. */
export interface LostLease {
  claim: string
  /** The previous claim of a local handover that the store never confirmed. */
  before: string
  expiry: number
  acquires: number
  renewals: number
  withdraw: boolean
}

export interface Client {
  is: 'idle' | 'asking' | 'held' | 'releasing'
  claim: string
  /** The number of the current attempt, and the ticks until its deadline. Earlier attempts have timed out. */
  attempt: number
  useful: number
  /** For each renewal, the ticks until the deadline that it would set. */
  renews: number[]
  /** Requests that may still be on their way. */
  acquires: number
  renewals: number
  known: boolean
  replaces: string
  /** The previous claim of a local handover, until the store confirms it. */
  before: string
  deadline: number
  expiry: number
  token: number
  lost: LostLease[]
  /** The token with which it is about to write; negative once it has read the fence. */
  checked: number
  claims: number
  /** Ticks until its clock may lose one again. */
  steady: number
  text: string
  may: { ask: number; repeat: number; renew: number; handOver: number; handOverLocally: number; write: number }
}

export interface State {
  store: KeyState
  net: Message[]
  clients: Client[]
  /** The biggest token granted, and claims whose end the store has processed. */
  highestToken: number
  ended: string[]
  /** The last claim that was lost with all its requests answered. It may simply expire, and is not an orphan. */
  claimLeftToExpire: string
  fence: { token: number; claim: string } | undefined
  highestWrittenToken: number
  duplicates: number
  revocations: number
  prunings: number
}

export const idleClientFields = () => ({
  is: 'idle' as Client['is'],
  claim: '',
  attempt: 0,
  useful: 0,
  renews: [] as number[],
  acquires: 0,
  renewals: 0,
  known: false,
  replaces: '',
  before: '',
  deadline: 0,
  expiry: 0,
  token: 0,
})

export const clientName = (i: number) => 'ABC'[i] ?? '?'

export function send(next: State, { kind, to, claim, n = 0, replaces = '', token = 0 }: Sent): void {
  const text = `${kind} ${claim}${n > 1 ? ` (${n})` : ''}${replaces && ` for ${replaces}`}${token > 0 ? ` with ${token}` : ''}`
  next.net.push({ kind, to, claim, n, replaces, token, text })
}
type Sent = Pick<Message, 'kind' | 'to' | 'claim'> & Partial<Message>

/** The store has processed the end of a claim. */
export function markClaimEnded(next: State, claim: string): void {
  if (!next.ended.includes(claim)) next.ended = [...next.ended, claim].sort()
}

/** A copy, whose clients are still the old ones. */
export const copyState = (state: State): State => ({ ...state, net: [...state.net], clients: [...state.clients] })

/** A client that may be changed. */
export function cloneClientForUpdate(next: State, i: number): Client {
  const client = next.clients[i]
  if (client === undefined) throw new Error('no such client')
  const mine = {
    ...client,
    text: '',
    renews: [...client.renews],
    lost: client.lost.map((lost) => ({ ...lost })),
    may: { ...client.may },
  }
  next.clients[i] = mine
  return mine
}

/** Clients that have not changed share their text. */
function textOfClient(client: Client): string {
  if (client.text !== '') return client.text
  const { is, claim, renews, acquires, renewals, known, replaces, before, lost, may } = client
  let text = `|${is}${claim},${client.attempt},${client.useful},${renews.join('.')},${acquires},${renewals},${known},${replaces},${before},`
  text += `${client.deadline},${client.expiry},${client.token},${client.checked},${client.claims},${client.steady},`
  text += `${may.ask}${may.repeat}${may.renew}${may.handOver}${may.handOverLocally}${may.write}`
  for (const one of lost)
    text += `,${one.claim},${one.before},${one.expiry},${one.acquires},${one.renewals},${one.withdraw}`
  client.text = text
  return text
}

export function serializeState(state: State): string {
  let text = serializeKeyState(state.store)
  for (const message of state.net.map((one) => one.text).sort()) text += `;${message}`
  for (const client of state.clients) text += textOfClient(client)
  const {
    highestToken: biggest,
    ended,
    claimLeftToExpire: excused,
    fence,
    highestWrittenToken: written,
    duplicates,
    revocations,
    prunings,
  } = state
  return `${text}|${biggest},${ended.join('.')},${excused},${fence?.token},${written},${duplicates},${revocations},${prunings}`
}
