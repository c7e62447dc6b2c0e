// The scripts that remove stale data from the cache, and tell other processes to drop their in-memory copies.
// `Invalidation` in cache/backend/contract.ts specifies the rules, and layout.ts draws the stored keys.
//
// An entry's "text" is its header and cached value. Its "ticket" is a running load's permission to store a value.
// Invalidating an entry also deletes the ticket, so that a slow load cannot bring back a stale value.
import { indentLua } from '../../leases/lua/render.js'
import { COUNTERS, HELPERS, PRUNE_MARKERS } from './helpers.js'
import { ENTRY_LAYOUT, TAGS_LAYOUT, WRITES_LAYOUT } from './layout.js'

/**
 * A stored value with a newer version stays. One with an older version is overwritten, if it has the offer's encoding
 * (format and fingerprint) and tags, and is not fresh for longer than the offer's TTL. Any other value is deleted.
 *
 * The pattern parses the header after its format: `<epoch> <freshUntil> <tagVersions...> <version> <tags>`.
 */
const REPLACE = String.raw`
-- Offers a newer value for an entry. The rules are those of Replacement in cache/backend/contract.ts.
local function replace(entryKey, offer)
  local text = call('MGET', entryKey)[1] or '' -- unlike GET, MGET treats a value of another type as missing
  local keptFields, freshUntil, version, tags
  if startsWith(text, offer.format) then
    -- keptFields are the fields between format and version.
    keptFields, freshUntil, version, tags =
      string.match(text, '^([^ ]+ (%d+) [^ ]* )(%d+) ([^\n]*)\n', #offer.format + 1)
  end
  local isComparable = keptFields and (string.match(keptFields, '&%S*') or '') == offer.fingerprint
  if not isComparable then
    call('DEL', entryKey)
    return
  end

  -- Versions are compared as text, because a Lua number cannot hold 64 bits.
  local isStoredNewer = #version > #offer.version or (#version == #offer.version and version > offer.version)
  if isStoredNewer then
    return
  end
  if version == offer.version or tags ~= offer.tags or tonumber(freshUntil) > clockMs() + offer.ttlMs then
    call('DEL', entryKey)
    return
  end
  local header = offer.format .. keptFields .. offer.version .. ' ' .. tags
  call('SET', entryKey, header .. '\n' .. offer.payload, 'XX', 'KEEPTTL')
end
`

/** ../store.ts encodes the steps. A "full server" is one that has reached `maxmemory`. */
export const INVALIDATE: string = `
-- Runs a list of steps. Each step takes the next keys and arguments, and its first argument is its kind:
--
--   kind        KEYS                                     further ARGV
--   entry       text, ticket
--   end-write   text, ticket, writes                     token, whether to keep the marker
--   replace     text, ticket                             format, fingerprint, version, tags, ttlMs, payload
--   tag         tag, tag counter, recent invalidations
--   epoch       epoch
--   checkpoint  checkpoint                               from, to
--   publish     the number of the last message           the invalidated names
--
-- A full server checks only a script's first write. So every step begins with a write that such a server allows.
local CHECKPOINT_SECONDS = 86400 -- a checkpoint expires this long after its last follower has stopped
${ENTRY_LAYOUT}${WRITES_LAYOUT}${TAGS_LAYOUT}${HELPERS}${COUNTERS}${PRUNE_MARKERS}${REPLACE}
local keysTaken, argumentsTaken = 0, 0

local function nextKey()
  keysTaken = keysTaken + 1
  return KEYS[keysTaken]
end

local function nextArgument()
  argumentsTaken = argumentsTaken + 1
  return ARGV[argumentsTaken]
end

local function increment(counterKey)
  local mayBeFirstStep = argumentsTaken <= 2 -- the steps that call this function have at most two arguments
  if mayBeFirstStep then
    call('PERSIST', counterKey) -- changes nothing, but a full server then allows the INCR
  end
  local value = call('INCR', counterKey)
  local wasMissing = value == 1
  return wasMissing and startCounter(counterKey) or digits(value)
end

while argumentsTaken < #ARGV do
  local kind = nextArgument()
  if kind == 'entry' then
    local entryKey, ticketKey = nextKey(), nextKey()
    call('DEL', entryKey, ticketKey)

  elseif kind == 'publish' then
    local messagesKey, names = nextKey(), nextArgument()
    -- Without the privilege to publish, other processes still notice that the number has grown.
    redis.pcall('PUBLISH', messagesKey, increment(messagesKey) .. ' ' .. names)

  elseif kind == 'tag' then
    local tagKey, counterKey, recentKey = nextKey(), nextKey(), nextKey()
    local number = increment(counterKey)
    call('SET', tagKey, number, 'XX', 'KEEPTTL')
    call('HSET', recentKey, digits(number % RECENT_TAGS_MAX), number .. ' ' .. redis.sha1hex(tagKey))
    call('PEXPIREAT', recentKey, digits(clockMs() + RECENT_TAGS_MS))

  elseif kind == 'epoch' then
    local epochKey = nextKey()
    call('DEL', epochKey)

  elseif kind == 'checkpoint' then
    local checkpointKey, from, to = nextKey(), nextArgument(), nextArgument()
    call('EXPIRE', checkpointKey, CHECKPOINT_SECONDS)
    if (call('GET', checkpointKey) or '') == from then
      call('SET', checkpointKey, to, 'EX', CHECKPOINT_SECONDS)
    end

  elseif kind == 'end-write' then
    local entryKey, ticketKey, writesKey = nextKey(), nextKey(), nextKey()
    local token, keepsMarker = nextArgument(), nextArgument() == 'true'
    call('DEL', entryKey, ticketKey)
    if call('HGET', writesKey, LOCK_FIELD) == token then
      call('HDEL', writesKey, LOCK_FIELD)
    end
    if not keepsMarker then
      call('HDEL', writesKey, token)
    end
    pruneMarkers(writesKey, clockMs())

  elseif kind == 'replace' then
    local entryKey, ticketKey = nextKey(), nextKey()
    local offer = {
      format = nextArgument(), fingerprint = nextArgument(), version = nextArgument(), tags = nextArgument(),
      ttlMs = nextArgument(), payload = nextArgument(),
    }
    call('DEL', ticketKey)
    replace(entryKey, offer)
  end
end
return {}
`

export const INVALIDATE_ONE: string = `
-- Does the steps entry and publish of the script invalidate for one entry. This most common write has a faster script.
--
-- KEYS    the entry's text and ticket, the number of the last message
-- ARGV    the entry's name
local entryKey, ticketKey, messagesKey = KEYS[1], KEYS[2], KEYS[3]
local name = ARGV[1]

redis.call('DEL', entryKey, ticketKey)
local number = string.format('%.0f', redis.call('INCR', messagesKey))
local wasMissing = number == '1'
if wasMissing then
  -- Defining functions takes time in each call, so they are defined only in this rare case.
  ${indentLua(1, HELPERS + COUNTERS)}

  number = startCounter(messagesKey)
end
redis.pcall('PUBLISH', messagesKey, number .. ' ' .. name)
return {}
`
