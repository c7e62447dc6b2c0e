// A model of all operations on one key. The store runs the real protocol, and the clients follow src/locks. The
// network delays, loses and reorders messages, and duplicates them if the scope says so. A frozen process is one that
// takes no step for a while. Each guard can be switched off, and the model must then find a violation.
import { admits } from '../../../src/fence/fence.js'
import * as protocol from '../../../src/protocol/protocol.js'
import type { Model } from './explorer.js'
import type { Guard, Rule, Scope } from './guards.js'
import {
  rules as baseRules,
  EMPTY_KEY_STATE,
  type KeyState,
  NOW,
  normalizeKeyState,
  remainingTicks,
  tick,
} from './key-store.js'
import {
  type Client,
  clientName,
  cloneClientForUpdate,
  copyState,
  idleClientFields,
  isRequest,
  type Message,
  markClaimEnded,
  type State,
  send,
  serializeState,
} from './lease-state.js'

export function createLeaseModel(scope: Scope, disabledGuards: readonly Guard[] = []): Model<State> {
  const isOn = (guard: Guard) => disabledGuards.length === 0 || !disabledGuards.includes(guard)
  const margin = isOn('margin') ? scope.margin : 0
  /** The ticks from a request to the deadline that its success sets. */
  const usableTicks = scope.ttl - margin
  const hasLocalHandovers = scope.clients.some(({ localHandovers = 0 }) => localHandovers > 0)
  const rules = { ...baseRules, localHandover: hasLocalHandovers && isOn('tokenIsReserved') }
  /** Whether tokens matter in this scope. If not, states that differ only in their tokens are merged. */
  const tracksTokens =
    (scope.prunings ?? 0) > 0 || hasLocalHandovers || scope.clients.some(({ writes = 0 }) => writes > 0)

  const start: State = {
    store: EMPTY_KEY_STATE,
    inFlight: [],
    clients: scope.clients.map(
      ({ acquires, repeats = 0, renewals = 0, handovers = 0, localHandovers = 0, writes = 0 }) => ({
        ...idleClientFields(),
        serialized: '',
        lost: [],
        writeToken: 0,
        claimCount: 0,
        ticksUntilDrift: 0,
        budget: {
          acquire: acquires,
          repeat: repeats,
          renew: renewals,
          handOver: handovers,
          handOverLocally: localHandovers,
          write: writes,
        },
      }),
    ),
    highestToken: 0,
    ended: [],
    claimLeftToExpire: '',
    fence: undefined,
    highestWrittenToken: 0,
    duplicates: scope.duplicates ?? 0,
    revocations: scope.revocations ?? 0,
    prunings: scope.prunings ?? 0,
  }

  return {
    start,
    key: serializeState,
    check,
    next(state, addStep, broken) {
      const step = (action: string, change: (next: State) => void) => {
        const next = copyState(state)
        change(next)
        normalize(next)
        addStep(action, next)
      }

      for (const [clientIndex, client] of state.clients.entries())
        addClientSteps(state, client, clientIndex, step, broken)

      state.inFlight.forEach((message, index) => {
        // Identical messages lead to the same state, so only the first of them is delivered.
        if (state.inFlight.findIndex(({ text }) => text === message.text) < index) return
        const action = message.text
        step(`${action} arrives`, (next) => {
          next.inFlight.splice(index, 1)
          deliver(next, message, broken)
        })
        if (state.duplicates > 0 && (message.kind === 'acquire' || message.kind === 'renew'))
          step(`${action} arrives, and will again`, (next) => {
            next.duplicates--
            deliver(next, message, broken)
          })
      })

      addOperatorSteps(state, step)
      for (const slowClients of slowClientSets(state.clients)) {
        step(
          slowClients.length === 0 ? 'a tick' : `a tick, missed by ${slowClients.map(clientName).join(' and ')}`,
          (next) => passOneTick(next, slowClients),
        )
      }
    },
  }

  function addClientSteps(
    state: State,
    client: Client,
    clientIndex: number,
    step: (action: string, change: (next: State) => void) => void,
    broken: (rule: Rule, why: string) => void,
  ): void {
    const clientStep = (action: string, change: (self: Client, next: State) => void) =>
      step(`${clientName(clientIndex)} ${action}`, (next) => change(cloneClientForUpdate(next, clientIndex), next))
    const { budget } = client

    if (client.phase === 'idle' && budget.acquire > 0)
      clientStep('acquires', (self, next) => {
        self.budget.acquire--
        startAcquire(next, self, clientIndex, '')
      })

    if (client.phase === 'acquiring') {
      if (budget.repeat > 0)
        clientStep(`repeats the acquire of ${client.claim}`, (self, next) => {
          self.budget.repeat--
          sendAcquire(next, self, clientIndex)
        })
      clientStep(`gives up ${client.claim}`, (self, next) => giveUp(next, self, clientIndex))
    }

    if (client.phase === 'held' && client.deadline > 0 && client.previousClaim !== '')
      clientStep(`releases ${client.claim} before the store has answered`, (self, next) => {
        withdrawAll(next, clientIndex, self)
        Object.assign(self, idleClientFields())
      })
    else if (client.phase === 'held' && client.deadline > 0) {
      clientStep(`releases ${client.claim}`, (self, next) => {
        self.phase = 'releasing'
        self.mayBeGranted = self.pendingAcquires > 0
        send(next, { kind: 'release', clientIndex, claim: self.claim, sequence: self.pendingAcquires > 0 ? 2 : 1 })
      })
      if (budget.renew > 0)
        clientStep(`renews ${client.claim}`, (self, next) => {
          self.budget.renew--
          self.pendingRenewals++
          self.renewalDeadlines.push(usableTicks)
          send(next, { kind: 'renew', clientIndex, claim: self.claim, sequence: self.renewalDeadlines.length })
        })
      if (budget.handOver > 0 && (client.pendingAcquires === 0 || !isOn('handoverWaits')))
        clientStep(`hands ${client.claim} over`, (self, next) => {
          self.budget.handOver--
          startAcquire(next, self, clientIndex, self.claim)
        })
      if (budget.handOverLocally > 0 && client.pendingAcquires === 0 && client.pendingRenewals === 0)
        clientStep(`hands ${client.claim} over locally`, (self, next) => {
          self.budget.handOverLocally--
          handOverLocally(next, self, clientIndex)
        })
      if (budget.write > 0 && client.writeToken === 0)
        clientStep(`sees that it holds ${client.claim}`, (self) => {
          self.budget.write--
          self.writeToken = self.token
        })
    }

    if (client.phase === 'held' && client.deadline === 0)
      clientStep(`sees that the deadline of ${client.claim} has passed`, (self, next) =>
        loseLease(next, self, clientIndex, isOn('withdrawOverdue')),
      )

    if (client.phase === 'releasing')
      clientStep(`stops waiting for the release of ${client.claim}`, (self, next) => {
        withdraw(next, clientIndex, self.claim)
        Object.assign(self, idleClientFields())
      })

    client.lost.forEach((lost, index) => {
      if (lost.expiry === 0) {
        clientStep(`reaches the expiry of ${lost.claim}`, (self, next) => {
          if (lost.mustWithdraw) withdrawAll(next, clientIndex, lost)
          self.lost.splice(index, 1)
        })
      } else
        clientStep(`has stopped the work under ${lost.claim}`, (self, next) => {
          if (lost.mustWithdraw || isOn('withdrawOverdue')) withdrawAll(next, clientIndex, lost)
          self.lost.splice(index, 1)
        })
    })

    addWriteSteps(state, client, clientStep, broken)
  }

  /** A client that has seen that it holds the lease writes at any later time, even after it has lost the lease. */
  function addWriteSteps(
    state: State,
    { writeToken }: Client,
    clientStep: (action: string, change: (self: Client, next: State) => void) => void,
    broken: (rule: Rule, why: string) => void,
  ): void {
    if (writeToken === 0) return
    const token = Math.abs(writeToken)
    const request = { token, claim: `token ${token}` }
    const isAdmitted = !isOn('fenced') || admits(state.fence, request)

    if (writeToken > 0 && !isOn('fenceIsAtomic')) {
      clientStep(`reads the fence with token ${token}`, (self) => {
        self.writeToken = isAdmitted ? -token : 0
      })
      return
    }

    const isWritten = writeToken < 0 || isAdmitted
    if (isWritten && token < state.highestWrittenToken)
      broken('fence', `a write with token ${token} came after one with ${state.highestWrittenToken}`)
    clientStep(`writes with token ${token}`, (self, next) => {
      self.writeToken = 0
      if (!isWritten) return
      next.highestWrittenToken = Math.max(next.highestWrittenToken, token)
      if (state.fence === undefined || token > state.fence.token) next.fence = request
    })
  }

  function addOperatorSteps(state: State, step: (action: string, change: (next: State) => void) => void): void {
    if (state.revocations > 0 && remainingTicks(state.store) > 0)
      step(`an operator revokes ${state.store.claim}`, (next) => {
        next.revocations--
        const { claim } = next.store
        next.store = normalizeKeyState(protocol.revoke(next.store, !isOn('revokeLetsRun'), NOW, rules).state)
        if (!isOn('revokeLetsRun')) markClaimEnded(next, claim)
      })

    const hasRequestInFlight = state.inFlight.some(isRequest)
    if (
      state.prunings > 0 &&
      state.store.token > 0 &&
      remainingTicks(state.store) === 0 &&
      !(isOn('pruningWaits') && hasRequestInFlight)
    )
      step('the store prunes the record', (next) => {
        next.prunings--
        next.store = protocol.emptyKeyState(isOn('tokensOutlivePruning') ? next.store.token : 0)
      })
  }

  // The steps of a client.

  function startAcquire(next: State, self: Client, clientIndex: number, replaces: string): void {
    Object.assign(self, idleClientFields())
    self.phase = 'acquiring'
    self.claim = `${clientName(clientIndex).toLowerCase()}${++self.claimCount}`
    self.replaces = replaces
    sendAcquire(next, self, clientIndex)
  }

  function sendAcquire(next: State, self: Client, clientIndex: number): void {
    self.attempt++
    self.attemptDeadline = usableTicks
    self.pendingAcquires++
    send(next, { kind: 'acquire', clientIndex, claim: self.claim, sequence: self.attempt, replaces: self.replaces })
  }

  /** The next local waiter holds the lease immediately, and its first renewal informs the store. */
  function handOverLocally(next: State, self: Client, clientIndex: number): void {
    const { claim: previousClaim, token, deadline, expiry } = self
    const times = isOn('handoverKeepsDeadline') ? { deadline, expiry } : { deadline: usableTicks, expiry: scope.ttl }
    const claim = `${clientName(clientIndex).toLowerCase()}${++self.claimCount}`
    Object.assign(self, idleClientFields(), {
      phase: 'held',
      claim,
      previousClaim,
      token: token + 1,
      ...times,
      pendingRenewals: 1,
      renewalDeadlines: [usableTicks],
    })
    next.highestToken = Math.max(next.highestToken, self.token)
    send(next, { kind: 'renew', clientIndex, claim, sequence: 1, replaces: previousClaim, token: self.token })
  }

  function giveUp(next: State, self: Client, clientIndex: number): void {
    if (isOn('withdrawGivenUp') && (self.pendingAcquires > 0 || self.mayBeGranted))
      withdraw(next, clientIndex, self.claim)
    if (self.replaces !== '' && isOn('withdrawPredecessor')) withdraw(next, clientIndex, self.replaces)
    Object.assign(self, idleClientFields())
  }

  /** Ends a lost lease. Its claim has to be withdrawn if a request is still unanswered. */
  function loseLease(next: State, self: Client, clientIndex: number, isWithdrawalOn: boolean): void {
    const { claim, previousClaim, expiry, pendingAcquires, pendingRenewals } = self
    const hasPendingRequest = pendingAcquires > 0 || pendingRenewals > 0
    if (!hasPendingRequest && (next.store.claim === claim || next.store.claim === previousClaim))
      next.claimLeftToExpire = next.store.claim
    if (hasPendingRequest && isWithdrawalOn && !isOn('windDown')) withdrawAll(next, clientIndex, self)
    self.lost.push({
      claim,
      previousClaim,
      expiry,
      pendingAcquires,
      pendingRenewals,
      mustWithdraw: hasPendingRequest && isWithdrawalOn,
    })
    Object.assign(self, idleClientFields())
  }

  function withdraw(next: State, clientIndex: number, claim: string): void {
    send(next, { kind: 'withdraw', clientIndex, claim })
  }

  function withdrawAll(
    next: State,
    clientIndex: number,
    { claim, previousClaim }: Pick<Client, 'claim' | 'previousClaim'>,
  ): void {
    if (previousClaim !== '' && isOn('withdrawBoth')) withdraw(next, clientIndex, previousClaim)
    withdraw(next, clientIndex, claim)
  }

  // The network and the store.

  function deliver(next: State, message: Message, broken: (rule: Rule, why: string) => void): void {
    const { kind, clientIndex, claim, sequence, replaces, token: handoverToken } = message
    const reply = (answer: Message['kind'], token = 0) =>
      send(next, { kind: answer, clientIndex, claim, sequence, token })
    const storeBefore = next.store

    switch (kind) {
      case 'acquire': {
        const answer = applyAcquire(next, claim, replaces)
        if (answer.is === 'granted') checkGrant(next, storeBefore, claim, answer.token, broken)
        reply(answer.is === 'granted' ? 'granted' : 'refused', answer.is === 'granted' ? answer.token : 0)
        return
      }
      case 'renew': {
        // Without the guard, the store treats the expired lease as if it had one tick left.
        const revives =
          !isOn('expiryIsFinal') &&
          storeBefore.claim === claim &&
          !storeBefore.revoked &&
          remainingTicks(storeBefore) === 0
        const { state, answer } = protocol.renew(
          revives ? { ...storeBefore, expiresMs: NOW + 1 } : storeBefore,
          {
            claim,
            ttlMs: scope.ttl,
            ...(replaces === '' ? {} : { succeeds: { claim: replaces, token: handoverToken } }),
          },
          NOW,
        )
        if (replaces !== '' && storeBefore.claim === replaces && state.claim === claim) markClaimEnded(next, replaces)
        setStore(next, state)
        if (answer.is === 'renewed' && remainingTicks(storeBefore) === 0)
          broken('revived', `${claim} was renewed after its expiry`)
        reply(answer.is === 'renewed' ? 'renewed' : 'lost')
        return
      }
      case 'release': {
        const { state, answer } = protocol.release(storeBefore, claim, NOW)
        setStore(next, state)
        // A release that was sent during an unanswered acquire is followed by a withdrawal, which ends the claim.
        if (answer.is === 'released' && sequence === 1) markClaimEnded(next, claim)
        reply('released')
        return
      }
      case 'withdraw':
        setStore(next, protocol.withdraw(storeBefore, claim, NOW, rules).state)
        markClaimEnded(next, claim)
        return
      default:
        receive(next, cloneClientForUpdate(next, clientIndex), message)
    }
  }

  function applyAcquire(next: State, claim: string, replaces: string): { is: string; token: number } {
    const storeBefore = next.store
    const request = { key: 'k', claim, holder: '', ttlMs: scope.ttl }
    const hasExpired = storeBefore.claim === claim && claim !== '' && remainingTicks(storeBefore) === 0
    if (hasExpired && !isOn('expiredGetsNewToken') && storeBefore.lastEnded !== claim) {
      setStore(next, { ...storeBefore, expiresMs: NOW + scope.ttl })
      return { is: 'granted', token: storeBefore.token }
    }

    const isHandover = replaces !== ''
    const { state, answer } = protocol.acquire(storeBefore, isHandover ? { ...request, replaces } : request, NOW, rules)
    if (isHandover && storeBefore.claim === replaces) markClaimEnded(next, replaces)
    const isRepeat = storeBefore.claim === claim && remainingTicks(storeBefore) > 0 && state.claim === claim
    setStore(next, isRepeat && !isOn('repeatExtends') ? { ...state, expiresMs: storeBefore.expiresMs } : state)
    return answer
  }

  /** Saves the store's new state, without the ended claims whose guard is off. */
  function setStore(next: State, state: KeyState): void {
    next.store = normalizeKeyState({
      ...state,
      ended: isOn('rememberWithdrawn') ? state.ended : [],
      lastEnded: isOn('rememberReleased') ? state.lastEnded : '',
    })
  }

  function checkGrant(
    next: State,
    storeBefore: KeyState,
    claim: string,
    token: number,
    broken: (rule: Rule, why: string) => void,
  ): void {
    const isRepeat = storeBefore.claim === claim && remainingTicks(storeBefore) > 0
    if (!isRepeat) {
      if (storeBefore.claim === claim && token === storeBefore.token)
        broken('revived', `${claim} was granted its old token after its expiry`)
      else if (token <= next.highestToken) broken('token', `${claim} was granted ${token} after ${next.highestToken}`)
      if (next.ended.includes(claim)) broken('ended holds again', `${claim} was granted after its end`)
    }
    next.highestToken = Math.max(next.highestToken, token)
  }

  /** Handles a response at its client. */
  function receive(next: State, self: Client, { kind, clientIndex, claim, sequence, token }: Message): void {
    const lost = self.lost.find((lease) => lease.claim === claim)
    if (lost !== undefined) {
      if (kind === 'granted' || kind === 'refused') lost.pendingAcquires--
      else lost.pendingRenewals--
      if (kind === 'renewed' && isOn('withdrawOverdue')) lost.mustWithdraw = true
      return
    }

    if (self.claim !== claim) return
    if (kind === 'granted' || kind === 'refused') {
      self.pendingAcquires--
      if (self.phase === 'acquiring') receiveAcquireReply(next, self, clientIndex, kind === 'granted', sequence, token)
    } else if (kind === 'released' && self.phase === 'releasing') {
      if (self.pendingAcquires > 0 || (self.mayBeGranted && isOn('releaseChecksFirst')))
        withdraw(next, clientIndex, claim)
      Object.assign(self, idleClientFields())
    } else if (kind === 'lost' && self.phase === 'held') {
      self.pendingRenewals--
      loseLease(next, self, clientIndex, isOn('withdrawReportedLost'))
    } else if (kind === 'renewed' && self.phase === 'held') {
      self.pendingRenewals--
      self.previousClaim = ''
      if (self.deadline === 0) {
        loseLease(next, self, clientIndex, isOn('withdrawOverdue'))
        const lostLease = self.lost.at(-1)
        if (lostLease?.claim === claim && isOn('withdrawOverdue')) lostLease.mustWithdraw = true
        return
      }
      const newDeadline = isOn('deadlineFromSend') ? (self.renewalDeadlines[sequence - 1] ?? 0) : usableTicks
      self.deadline = Math.max(self.deadline, newDeadline)
      self.expiry = Math.max(self.expiry, newDeadline + margin)
    }
  }

  function receiveAcquireReply(
    next: State,
    self: Client,
    clientIndex: number,
    isGranted: boolean,
    sequence: number,
    token: number,
  ): void {
    // The response to an earlier attempt, which has timed out.
    if (sequence !== self.attempt) {
      if (isGranted && isOn('withdrawLateGrant')) self.mayBeGranted = true
      return
    }

    self.replaces = ''
    if (!isGranted) return
    self.mayBeGranted = true
    const newDeadline = isOn('deadlineFromSend') ? self.attemptDeadline : usableTicks
    if (newDeadline === 0) {
      giveUp(next, self, clientIndex)
      return
    }

    const { claim, pendingAcquires } = self
    Object.assign(self, idleClientFields(), {
      phase: 'held',
      claim,
      pendingAcquires,
      deadline: newDeadline,
      expiry: newDeadline + margin,
      token,
    })
  }

  /** The clocks of `slowClients` miss this tick. */
  function passOneTick(next: State, slowClients: readonly number[]): void {
    next.store = tick(next.store)
    next.clients.forEach((_, clientIndex) => {
      const client = cloneClientForUpdate(next, clientIndex)
      client.ticksUntilDrift = Math.max(0, client.ticksUntilDrift - 1)
      if (slowClients.includes(clientIndex)) {
        client.ticksUntilDrift = scope.ttl
        return
      }

      const countDown = (ticks: number) => Math.max(0, ticks - 1)
      client.attemptDeadline = countDown(client.attemptDeadline)
      client.renewalDeadlines = client.renewalDeadlines.map(countDown)
      client.deadline = countDown(client.deadline)
      client.expiry = countDown(client.expiry)
      for (const lost of client.lost) lost.expiry = countDown(lost.expiry)
    })
  }

  /** Returns every set of clients whose clocks may miss the next tick, including the empty set. */
  function slowClientSets(clients: readonly Client[]): number[][] {
    let sets: number[][] = [[]]
    if (!scope.drift) return sets
    for (const [clientIndex, { ticksUntilDrift }] of clients.entries())
      if (ticksUntilDrift === 0) sets = sets.concat(sets.map((set) => [...set, clientIndex]))
    return sets
  }

  /** Drops the details that cannot affect later steps, so that equivalent states are merged. */
  function normalize(next: State): void {
    const { clients, store } = next
    const tracksClaim = (client: Client | undefined, claim: string) =>
      client !== undefined && (client.claim === claim || client.lost.some((lost) => lost.claim === claim))
    next.inFlight = next.inFlight.filter((message) => {
      const { kind, claim, clientIndex } = message
      if (kind === 'withdraw' || tracksClaim(clients[clientIndex], claim)) return true
      // An abandoned release is followed by a withdrawal, and the requests of a withdrawn claim have no effect.
      if (kind === 'release' || !isRequest(message)) return false
      return next.prunings > 0 || !store.ended.some((ended) => ended.claim === claim)
    })

    const isReferenced = (claim: string) =>
      claim !== '' &&
      (next.inFlight.some((message) => message.claim === claim || message.replaces === claim) ||
        clients.some(({ replaces, previousClaim }) => replaces === claim || previousClaim === claim) ||
        clients.some((client) => tracksClaim(client, claim)))
    next.ended = next.ended.filter(isReferenced)
    if (next.claimLeftToExpire !== store.claim) next.claimLeftToExpire = ''

    const keepsClaim = remainingTicks(store) > 0 || isReferenced(store.claim)
    next.store = {
      ...store,
      token: tracksTokens ? store.token : 0,
      claim: keepsClaim ? store.claim : '',
      expiresMs: keepsClaim ? store.expiresMs : 0,
      lastEnded: isReferenced(store.lastEnded) ? store.lastEnded : '',
      ended: store.ended.length === 0 ? store.ended : store.ended.filter(({ claim }) => isReferenced(claim)),
    }
    if (!tracksTokens) next.highestToken = 0
  }

  function check(
    { store, inFlight, clients, claimLeftToExpire }: State,
    broken: (rule: Rule, why: string) => void,
  ): void {
    const isHeld = remainingTicks(store) > 0
    const holders = clients.filter(({ phase, deadline }) => phase === 'held' && deadline > 0)
    if (holders.length > 1) broken('two holders', holders.map(({ claim }) => claim).join(' and '))
    for (const { claim, previousClaim } of holders)
      if (!isHeld || (store.claim !== claim && (previousClaim === '' || store.claim !== previousClaim)))
        broken('held only by the client', `${claim} considers itself the holder, the store has ${store.claim}`)

    if (!isHeld) return
    if (!scope.drift)
      for (const lost of clients.flatMap((client) => client.lost))
        if (lost.expiry > 0 && store.claim !== lost.claim && store.claim !== lost.previousClaim)
          broken('overtaken', `${store.claim} holds while the work under ${lost.claim} stops, before its expiry`)

    const isSettled =
      !inFlight.some(({ kind }) => kind === 'withdraw') &&
      clients.every(({ phase, lost }) => phase === 'idle' && lost.length === 0)
    if (isSettled && claimLeftToExpire !== store.claim)
      broken('orphaned lease', `${store.claim} holds; no client wants it or will end it`)
  }
}
