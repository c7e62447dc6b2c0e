// With the consistency 'strong', reads must bypass the cache while a write to the database is running. This script
// begins such a write. It sets a marker that keeps the entry from being cached, and deletes the cached value (the text)
// and any running load's permission to store one (the ticket). The step `end-write` in invalidate.ts ends the write.
//
// `token` is the id of the write. A contended lock is reserved for its first waiter, which could otherwise starve.
import { HELPERS, PRUNE_MARKERS } from './helpers.js'
import { WRITES_LAYOUT } from './layout.js'

export const BEGIN_WRITE_RESULT_CODE = { begun: 1, locked: 0 } as const

export const BEGIN_WRITE: string = `
-- Sets the marker of a write, optionally locks the entry, and deletes its text and its ticket.
--
-- KEYS    the entry's text, ticket and writes
-- ARGV    token, timeoutMs, whether to lock
-- Answer  BEGUN or LOCKED
local BEGUN = ${BEGIN_WRITE_RESULT_CODE.begun}
local LOCKED = ${BEGIN_WRITE_RESULT_CODE.locked} -- another write has the lock, or is the next waiter

local entryKey, ticketKey, writesKey = KEYS[1], KEYS[2], KEYS[3]
local token, timeoutMs, needsLock = ARGV[1], ARGV[2], ARGV[3] == 'true'
${WRITES_LAYOUT}${HELPERS}${PRUNE_MARKERS}
local nowMs = clockMs()

local function tryLock()
  local holder, nextInLine = unpack(call('HMGET', writesKey, LOCK_FIELD, NEXT_FIELD))
  if holder == token then
    return true
  end
  local waiter, waitsUntil = string.match(nextInLine or '', '^(%S+) (%d+)$')
  local isReservedForOther = waiter and waiter ~= token and tonumber(waitsUntil) > nowMs
  if isReservedForOther then
    return false
  end
  -- A lock lasts as long as its holder's marker.
  local isHeld = holder and tonumber(call('HGET', writesKey, holder) or 0) > nowMs
  if isHeld then
    call('HSET', writesKey, NEXT_FIELD, token .. ' ' .. digits(nowMs + NEXT_WRITER_MS))
    return false
  end
  call('HSET', writesKey, LOCK_FIELD, token)
  call('HDEL', writesKey, NEXT_FIELD)
  return true
end

-- This deletes nothing. A full server allows it, and then allows the rest of the script too.
call('HDEL', writesKey, '')
if needsLock and not tryLock() then
  return LOCKED
end
call('HSET', writesKey, token, digits(nowMs + timeoutMs))
pruneMarkers(writesKey, nowMs)
call('DEL', entryKey, ticketKey)
return BEGUN
`
