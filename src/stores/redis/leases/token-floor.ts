// Keeps tokens rising after the record of a key is gone (G2). A token is normally the server's time in µs. If the
// record is gone and the clock steps back, a new token could be lower than an earlier token. To prevent that, a
// separate Redis key stores a lower bound for new tokens, called the floor. Each prefix has one floor on a server, or
// one floor for each slot in a Cluster. The floor is the time of the latest grant, or the highest token that was
// derived from the server's clock.
//
// The floor can be inaccessible: its slot may be migrating, or an ACL may allow only some keys of the prefix. Acquires
// must still work then. So the script does not declare the floor in KEYS, and ignores errors when it accesses the
// floor. A node that imports the slot must not create the floor, because the migration fails if a key is on both nodes.
import { slotOf, tagOf } from '../driver/slot.js'

/**
 * Returns the Redis key of the floor that applies to the record `name`. No lease can collide with it, because lease
 * keys cannot contain NUL.
 */
export function floorOf(prefix: string, name: string, isClustered: boolean): string {
  if (!isClustered) return `${prefix}\0floor`
  const slot = slotOf(name)
  const floor = `${prefix}\0floor{${tagOf(slot)}}`
  // An unmatched brace in the prefix disables the hash tag. The floor may then be in a different slot from the record,
  // where the script cannot reach it. The empty name tells the script to work without a floor.
  return slotOf(floor) === slot ? floor : ''
}

/**
 * Defines `nextToken(before, asked, restores)`. `before` is the key's last token, or 0 without a record. `asked` is the
 * request's `tokenFloor`, or 0. Needs `floorName`, `now` and `retention`.
 */
export const NEXT_TOKEN = `
local floor, stored = nil, now
local function nextToken(before, asked, restores)
  if not floor then
    -- One command reads the floor and raises it, for the whole batch.
    local bytes = floorName ~= '' and redis.pcall('SET', floorName, struct.pack('>d', now), 'XX', 'GET')
    -- Deleting two missing keys changes nothing, but a node that imports their slot refuses it.
    if not bytes and floorName ~= '' and redis.pcall('DEL', floorName, floorName .. '?') == 0 then
      redis.pcall('SET', floorName, struct.pack('>d', now))
    end
    floor = bytes and #bytes == 8 and struct.unpack('>d', bytes) or 0
  end
  if asked == 0 and before + 2 <= now and floor + 2 <= now then return now end
  local token
  if asked == 0 then
    -- One token is skipped, since the last holder may have used it for a local handover. A quorum never does.
    token = math.max(before + 2, floor + 2, now)
  elseif before > 0 or floor == 0 or restores then
    token = math.max(before + 1, asked)
  else
    -- The nodes of a quorum should all grant the asked token. A record outlives its token by the retention, so only a
    -- token that is older than the retention can repeat, unless the server's clock has stepped back.
    token = math.max(asked, floor > now and floor + 1 or now - retention * 1000 + 1)
  end
  -- A token that a client has asked for may be far ahead. It stays in its record, and does not raise other keys.
  local isOfClock = (asked == 0 or floor > now) and token <= math.max(floor, now) + 1000
  local highest = isOfClock and token or floor
  if highest > stored and floorName ~= '' then
    stored = highest
    redis.pcall('SET', floorName, struct.pack('>d', highest), 'XX')
  end
  return token
end
`
