// Lets work that has begun finish on a server that has reached `maxmemory`. Such a server refuses commands that can add
// data, such as SET, but only as the first write of a script. So the script first runs a write command that changes
// nothing and is always accepted.

export const ALLOW_WRITES = `
-- Lets the script write to any key, even if the server has reached maxmemory. Such a server checks only a script's
-- first write, so this function runs a write that changes nothing and is always accepted.
local function allowWrites(key)
  local isFull = type(redis.pcall('SETRANGE', key, '0', '')) ~= 'number' -- writes no bytes
  if not isFull then
    return
  end
  local remainingMs = redis.pcall('PTTL', key)
  local isMissing = remainingMs == -2 -- the reply of PTTL for a key that does not exist
  local hasTtl = type(remainingMs) == 'number' and remainingMs >= 0
  if isMissing or hasTtl then
    local sameTtl = string.format('%.0f', math.max(remainingMs, 1))
    if type(redis.pcall('PEXPIRE', key, sameTtl)) == 'number' then
      return
    end
  end
  -- An ACL may forbid PEXPIRE. Deleting an absent key serves too, though in a Cluster it may be on another shard. The
  -- record itself is never deleted, since a later write could still fail.
  redis.pcall('DEL', key .. '\\0absent')
end
`
