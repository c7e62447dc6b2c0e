// The script behind `store.prune()`, which deletes the records of unused keys before their TTL does.
import { renderSimpleScript } from './frame.js'

const header = `
-- Deletes the records that were unused for olderThanMs, if isForgettable of protocol/protocol.ts allows it.
--
-- KEYS    the records
-- ARGV    olderThanMs
-- Answer  the number of deleted records
`

const body = `
local olderThanMs = tonumber(ARGV[1])

-- The key has no holder, no waiter and no ended claim to remember. The clock must also have reached its token, so that
-- the next token is higher (G2).
local function isForgettable(state)
  if isHeld(state) then
    return false
  end
  local neededUntilUs = latestExpiry(state.ended, state.main[TOKEN])
  return latestExpiry(state.queue, neededUntilUs) <= nowUs
end

-- A write gives the Redis key a TTL of at least keptTtlMs + retentionMs. The part that has passed shows the record's age.
local function unusedMs(state)
  return keptTtlMs(state) + retentionMs - redis.call('PTTL', state.key)
end

local deletedCount = 0
for place = 1, #KEYS do
  local state = read(KEYS[place])
  if state then
    loadAll(state) -- makes latestExpiry exact
    local wasGranted = state.changes > 0
    if wasGranted and isForgettable(state) and (olderThanMs == 0 or unusedMs(state) >= olderThanMs) then
      deletedCount = deletedCount + redis.call('DEL', state.key)
    end
  end
end
return deletedCount
`

export const PRUNE: string = renderSimpleScript({ name: 'prune', header, body })
