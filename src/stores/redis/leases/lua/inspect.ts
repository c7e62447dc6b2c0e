// The read-only script behind `inspect` and `list`, which reports the holders and waiters of keys. `state` is a key's
// decoded record (record.ts), with the exclusive lease in `main` and those of a semaphore in `shared`.
import { renderSimpleScript } from './frame.js'
import { HOLDER_FIELDS, luaList, RECORD_FIELDS, WAITER_FIELDS } from './replies.js'

const header = `
-- Describes keys, and changes nothing: record of protocol/protocol.ts.
--
-- KEYS    the records
-- ARGV    optionally the selection: 'all' or 'in use'
-- Answer  for each key its description, false if it is unknown or not selected, or { FOREIGN, type }
`

const waiterReply = luaList(3, WAITER_FIELDS, { holder: 'waiter[HOLDER]', waitedMs: 'msSince(waiter[SINCE])' })

const holderReply = luaList(2, HOLDER_FIELDS, {
  holder: 'lease[HOLDER]',
  claim: 'lease[CLAIM]',
  token: 'tokenReply(lease[TOKEN])',
  limit: 'lease[LIMIT]',
  heldMs: 'msSince(lease[GRANTED])',
  remainingMs: 'msUntil(lease[EXPIRES])',
  meta: 'lease[META]',
})

const recordReply = luaList(1, RECORD_FIELDS, {
  held: 'held and 1 or 0',
  holder: 'oldest[HOLDER]',
  claim: 'oldest[CLAIM]',
  token: 'tokenReply(state.main[TOKEN])',
  ttlMs: 'state.ttlMs',
  remainingMs: 'msUntil(heldUntilUs)',
  heldMs: 'held and msSince(oldest[GRANTED]) or 0',
  changes: 'state.changes',
  revoked: 'held and oldest[REVOKED] or 0',
  meta: 'oldest[META]',
  waiters: 'waiters',
  holders: 'sharedHolders',
})

/** With several holders, the top-level holder, claim and meta are those of the oldest. */
export const DESCRIBE = `
local function msSince(instantUs)
  return math.max(0, math.floor((nowUs - instantUs) / 1000))
end

-- The fields of a LeaseRecord, or false for a key that was never granted and has no queue.
local function describe(state)
  if state.changes == 0 and size(state.queue) == 0 then
    return false
  end
  local held = isHeld(state)
  local oldest = first(state.shared) or state.main
  local waiters = {}
  for _, waiter in ipairs(all(state.queue)) do
    if waiter[FRESH_UNTIL] > nowUs then
      waiters[#waiters + 1] = ${waiterReply}
    end
  end
  local heldUntilUs = isHeldExclusively(state) and state.main[EXPIRES] or 0
  local sharedHolders = {}
  for place, lease in ipairs(all(state.shared)) do
    heldUntilUs = math.max(heldUntilUs, lease[EXPIRES])
    sharedHolders[place] = ${holderReply}
  end
  return ${recordReply}
end
`

export const IS_IN_USE = `
-- Whether the key has a holder or a waiter. By default, a listing shows only such keys.
local function isInUse(state)
  if isHeld(state) then
    return true
  end
  for waiter in each(state.queue) do
    if waiter[FRESH_UNTIL] > nowUs then
      return true
    end
  end
  return false
end
`

const body = `${DESCRIBE}${IS_IN_USE}
local selectsAll = ARGV[1] ~= 'in use'
local answers = {}
for place = 1, #KEYS do
  local state, foreignType = read(KEYS[place])
  if not state then
    answers[place] = { FOREIGN, foreignType }
  elseif selectsAll or isInUse(state) then
    answers[place] = describe(state)
  else
    answers[place] = false
  end
end
return answers
`

export const INSPECT: string = renderSimpleScript({ name: 'inspect', header, body })
