// Lua functions that several scripts of the cache share.

export const HELPERS = `
local call = redis.call

local function digits(number)
  return string.format('%.0f', number)
end

local function clockMs()
  local time = call('TIME') -- seconds and microseconds
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

local function startsWith(text, start)
  return string.sub(text, 1, #start) == start
end
`

/**
 * Counters number the invalidation messages and the versions of tags. If Redis loses one, it restarts at a distant
 * value, which lets clients notice the loss. Needs `HELPERS`.
 */
export const COUNTERS = `
-- Hex digits that differ for each key and microsecond. math.random repeats itself in scripts before Redis 7.
local function uniqueHex(key, length)
  local time = call('TIME')
  return string.sub(redis.sha1hex(key .. time[1] .. '.' .. time[2]), 1, length)
end

-- Starts a counter at a value far from that of any lost counter, and returns the value.
local function startCounter(key)
  local value = digits(1e14 + tonumber(uniqueHex(key, 12), 16))
  call('SET', key, value)
  return value
end
`

/** A marker shows that a strongly consistent write is running. Needs `HELPERS` and `WRITES_LAYOUT` (layout.ts). */
export const PRUNE_MARKERS = `
-- Removes expired markers, and sets the hash to expire with its latest marker. Returns whether any marker is left.
local function pruneMarkers(writesKey, nowMs)
  local fieldsAndValues = call('HGETALL', writesKey)
  local latestMs = 0
  for place = 1, #fieldsAndValues, 2 do
    local field = fieldsAndValues[place]
    if field ~= LOCK_FIELD and field ~= NEXT_FIELD then
      local expiresAtMs = tonumber(fieldsAndValues[place + 1])
      if expiresAtMs <= nowMs then
        call('HDEL', writesKey, field)
      else
        latestMs = math.max(latestMs, expiresAtMs)
      end
    end
  end
  if #fieldsAndValues > 0 then
    call('PEXPIREAT', writesKey, digits(math.max(latestMs, nowMs + NEXT_WRITER_MS)))
  end
  return latestMs > 0
end
`
