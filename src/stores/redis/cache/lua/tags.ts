// Reads the tag versions to store with a newly loaded value. A tag labels a group of entries, and invalidating it sets
// its version to the next value of one global counter.
//
// The hard case is a tag that has no key yet, because it may have been invalidated during the load. If the ring buffer
// of recent invalidations (layout.ts) rules that out, the tag gets the counter's value from before the load. Otherwise
// it gets the current value, as if it had just been invalidated.
import { COUNTERS, HELPERS } from './helpers.js'
import { TAGS_LAYOUT } from './layout.js'

export const TAG_VERSIONS: string = `
-- Reads the version of each tag, creates the missing tags, and keeps all of them for at least keepMs.
--
-- KEYS    the tag counter, the hash of recent invalidations; the tags
-- ARGV    keepMs, the value that the counter had before the caller's load
-- Answer  { counter, each version... }
local FIRST_TAG_KEY = 3

local counterKey, recentKey = KEYS[1], KEYS[2]
local keepMs, counterBeforeLoad = ARGV[1], ARGV[2]
${TAGS_LAYOUT}${HELPERS}${COUNTERS}
local counter = call('GET', counterKey) or startCounter(counterKey)

-- Returns the SHA-1s of the tags that were invalidated during the load, as a set. Returns false if the hash is missing
-- any of these invalidations.
local function findInvalidated()
  local before = tonumber(counterBeforeLoad)
  if before > tonumber(counter) then
    return false
  end
  local tags = {}
  for number = before + 1, tonumber(counter) do
    local recent = call('HGET', recentKey, digits(number % RECENT_TAGS_MAX)) or ''
    if not startsWith(recent, digits(number) .. ' ') then
      return false
    end
    tags[string.sub(recent, SHA1_POSITION)] = true
  end
  return tags
end

local answer = { counter }
local invalidated -- nil until a missing tag needs it
for place = FIRST_TAG_KEY, #KEYS do
  local tagKey = KEYS[place]
  local version = call('GET', tagKey)
  if not version then
    if invalidated == nil then
      invalidated = findInvalidated()
    end
    local mayBeInvalidated = not invalidated or invalidated[redis.sha1hex(tagKey)]
    version = mayBeInvalidated and counter or counterBeforeLoad
  end
  if call('PTTL', tagKey) < tonumber(keepMs) then
    call('SET', tagKey, version, 'PX', keepMs)
  end
  answer[#answer + 1] = version
end
return answer
`
