// Lua that chooses the fencing token of a new grant (`nextToken` of protocol/state.ts). It must exceed all earlier
// tokens of the key (G2 in docs/guarantees.md). The server's time in µs normally does, but clocks can step back.
// So a separate Redis key, the floor (../token-floor.ts), stores a lower bound that outlives the key's record.
//
// A quorum (a store on several servers) proposes `askedToken`, and sets `restores` when it copies an existing lease.
import { sectionHeading } from './render.js'

/** Needs `floorKey`, `nowUs` and `retentionMs`. */
export const NEXT_TOKEN = `${sectionHeading('Tokens', 'next-token.ts')}
-- A token is normally the server's time. The floor keeps tokens rising if a record is gone and the clock steps back
-- (G2). It is a Redis string with one big-endian double. Acquires must work without it, so its errors are ignored.
local FLOOR_BYTES = 8
local TOKEN_STEP = 2 -- one token is skipped, since the last holder may have used it for a local handover
local NEAR_CLOCK_US = 1000

local floor -- its value before this batch, or 0 if there is none. nil until it is read
local writtenFloor = nowUs

-- lastToken is 0 without a record. askedToken is the request's tokenFloor, which a quorum sets, or 0.
local function nextToken(lastToken, askedToken, restores)
  if not floor then
    floor = 0
    if floorKey ~= '' then
      -- One command reads the floor and sets it to the current time, for the whole batch.
      local bytes = redis.pcall('SET', floorKey, struct.pack(DOUBLE_FORMAT, nowUs), 'XX', 'GET')
      if not bytes then
        -- A node that imports the slot must not create the floor. Such a node refuses to delete two missing keys.
        -- Only a hash tag puts both keys in one slot. After a command across slots, Valkey fails every later script.
        local hasHashTag = string.find(floorKey, '^[^{]*{[^}]+}')
        local mayCreate = not hasHashTag or redis.pcall('DEL', floorKey, floorKey .. '?') == 0
        if mayCreate then
          redis.pcall('SET', floorKey, struct.pack(DOUBLE_FORMAT, nowUs))
        end
      elseif #bytes == FLOOR_BYTES then
        floor = struct.unpack(DOUBLE_FORMAT, bytes)
      end
    end
  end
  if askedToken == 0 and lastToken + TOKEN_STEP <= nowUs and floor + TOKEN_STEP <= nowUs then
    return nowUs -- the usual case
  end

  local clockIsBehind = floor > nowUs
  local token
  if askedToken == 0 then
    token = math.max(lastToken + TOKEN_STEP, floor + TOKEN_STEP, nowUs)
  elseif lastToken > 0 or floor == 0 or restores then
    -- The nodes of a quorum should all grant the asked token. A quorum has no local handover, so none is skipped.
    token = math.max(lastToken + 1, askedToken)
  elseif clockIsBehind then
    token = math.max(askedToken, floor + 1)
  else
    -- The record is gone. It outlived its token by the retention, so only a token older than that could repeat.
    token = math.max(askedToken, nowUs - retentionMs * 1000 + 1)
  end

  -- An asked token may be far ahead of the clock. It stays in its record, and does not raise the tokens of other keys.
  local isFromClock = (askedToken == 0 or clockIsBehind) and token <= math.max(floor, nowUs) + NEAR_CLOCK_US
  local neededFloor = isFromClock and math.max(token, floor) or floor
  if neededFloor > writtenFloor and floorKey ~= '' then
    writtenFloor = neededFloor
    redis.pcall('SET', floorKey, struct.pack(DOUBLE_FORMAT, neededFloor), 'XX')
  end
  return token
end
`
