// Keeps the quorum model small, by dropping data that can have no further effect, so that equivalent states are equal.
import * as protocol from '../../../../src/protocol/protocol.js'
import { NOW } from '../../../protocol/model/key-store.js'
import { PENDING_VOTE } from './messages.js'
import type { Message, State } from './state.js'

export function normalizeState(state: State): State {
  const clients = state.clients.map((client) =>
    client.is === 'refused' && client.ticksLeft > 0 ? { ...client, ticksLeft: 0 } : client,
  )
  const isAcquiring = (clientIndex: number) => clients[clientIndex]?.is === 'acquiring'
  const isActive = (claim: string) =>
    clients.some((client) => client.claim === claim && client.is !== 'idle' && client.is !== 'lost')

  const nodes = state.nodes.map((node) => {
    const { record } = node

    // Votes matter only while their client is acquiring.
    const votes = node.votes.every((vote, clientIndex) => isAcquiring(clientIndex) || vote === PENDING_VOTE)
      ? node.votes
      : node.votes.map((vote, clientIndex) => (isAcquiring(clientIndex) ? vote : PENDING_VOTE))
    const hasObsoleteStrayVote = node.hasStrayVote.some((isStray, clientIndex) => isStray && !isAcquiring(clientIndex))

    // A message of an abandoned claim matters only if it can still change the node's record.
    const hasEnded = (claim: string) =>
      record.lastEnded === claim || record.ended.some((ended) => ended.claim === claim)
    const canStillBeGranted = (claim: string) =>
      node.messages.some(
        (message) => message.claim === claim && (message.kind === 'acquire' || message.kind === 'heal'),
      )
    const isObsolete = ({ kind, claim }: Message) => {
      if (state.lossesLeft > 0 || isActive(claim) || kind === 'healed') return false
      const holdsKey = record.claim === claim && protocol.isHeld(record, NOW)
      if (kind === 'answer' || kind === 'renewed') return !holdsKey
      if (kind !== 'withdraw' && hasEnded(claim)) return true
      if (kind === 'acquire' || kind === 'heal') return false
      return !holdsKey && !canStillBeGranted(claim)
    }
    const messages = node.messages.some(isObsolete)
      ? node.messages.filter((message) => !isObsolete(message))
      : node.messages

    // A node has to remember an ended claim only while a request for it can still arrive.
    const canForget = (claim: string) =>
      state.lossesLeft === 0 && !isActive(claim) && !messages.some((message) => message.claim === claim)
    const hasClaimsToForget =
      (record.lastEnded !== '' && canForget(record.lastEnded)) || record.ended.some(({ claim }) => canForget(claim))

    // An unchanged node keeps its identity, by which the model caches its id.
    if (votes === node.votes && messages === node.messages && !hasClaimsToForget && !hasObsoleteStrayVote) return node

    const hasStrayVote = node.hasStrayVote.map((isStray, clientIndex) => isStray && isAcquiring(clientIndex))
    const prunedRecord = hasClaimsToForget
      ? {
          ...record,
          lastEnded: canForget(record.lastEnded) ? '' : record.lastEnded,
          ended: record.ended.filter(({ claim }) => !canForget(claim)),
        }
      : record
    return { ...node, votes, messages, hasStrayVote, record: prunedRecord }
  })
  return { ...state, clients, nodes }
}
