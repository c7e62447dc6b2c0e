// Lets work that has begun finish on a server that has reached `maxmemory`. Such a server refuses commands that can add
// data, such as SET, but only as the first write of a script. So the script first runs a write command that changes
// nothing and is always accepted.

/**
 * Defines `allowWrites(key)`. After a call, the script can write to any key. The SETRANGE writes no bytes, and only
 * shows whether the server is full. An ACL may forbid PEXPIRE. The DEL of an absent key then serves instead, though in
 * a Cluster that key may be on another shard. The record itself is never deleted, since a later write could still fail.
 */
export const ALLOW_WRITES = `
local function allowWrites(key)
  if type(redis.pcall('SETRANGE', key, '0', '')) == 'number' then return end
  local left = redis.pcall('PTTL', key)
  if left == -2 or (type(left) == 'number' and left >= 0) then
    if type(redis.pcall('PEXPIRE', key, string.format('%.0f', math.max(left, 1)))) == 'number' then return end
  end
  redis.pcall('DEL', key .. '\\0absent')
end
`
