// After a cache miss, the application loads the value from its database. If the entry is invalidated meanwhile, that
// value may be stale and must not be stored. So a load needs a ticket, a Redis key that invalidating the entry deletes.
// `CLAIM` grants the ticket, and `FILL` or `ABANDON` ends it.
//
// In these scripts, `token` is the id of a load. layout.ts draws the stored keys.
import { HELPERS, PRUNE_MARKERS } from './helpers.js'
import { ENTRY_LAYOUT, TICKET_LAYOUT, WRITES_LAYOUT } from './layout.js'

export const CLAIM: string = `
-- Requests a ticket for each entry.
--
-- KEYS    the text, the ticket and the writes of each entry
-- ARGV    token, timeoutMs; for each entry, the start of a string that the caller has read but cannot use, or ''
-- Answer  for each entry { 'cached', text }, { 'writing' }, { 'loading', ticket } or { 'granted', nowMs }
local KEYS_PER_ENTRY = 3
local SHARED_ARGUMENTS = 2

local token, timeoutMs = ARGV[1], ARGV[2]
${ENTRY_LAYOUT}${TICKET_LAYOUT}${WRITES_LAYOUT}${HELPERS}${PRUNE_MARKERS}
local nowMs = clockMs()
local ownTicketStart = token .. ' '
local answers = {}
for place = 1, #KEYS / KEYS_PER_ENTRY do
  local keysBefore = (place - 1) * KEYS_PER_ENTRY
  local entryKey, ticketKey, writesKey = KEYS[keysBefore + 1], KEYS[keysBefore + 2], KEYS[keysBefore + 3]
  local unusableStart = ARGV[SHARED_ARGUMENTS + place]

  local text, ticket = unpack(call('MGET', entryKey, ticketKey))
  local isEntry = text and string.find(text, ANY_FORMAT_PATTERN)
  if isEntry and (unusableStart == '' or not startsWith(text, unusableStart)) then
    answers[place] = { 'cached', text }
  elseif pruneMarkers(writesKey, nowMs) then
    answers[place] = { 'writing' }
  elseif ticket and not startsWith(ticket, ownTicketStart) then
    answers[place] = { 'loading', ticket }
  else
    local grantedAt = digits(nowMs)
    call('SET', ticketKey, ownTicketStart .. grantedAt, 'PX', timeoutMs)
    answers[place] = { 'granted', grantedAt }
  end
end
return answers
`

/**
 * Processes may encode the same entry in different ways, called shapes. So that they do not overwrite each other, one
 * key can hold a bundle of several shapes. Keep this equivalent to `withOtherShapes` in cache/backend/entry.ts.
 *
 * The patterns parse these two forms:
 *   entry   `<format> <epoch> <freshUntil> <tagVersions,ttl>[&fingerprint] ...`, with the format `1` or `2 <name>`
 *   bundle  `BUNDLE_FORMAT`, and then `<expiresAt> <length> <entry>` for each shape
 */
const WITH_OTHER_SHAPES = `
-- Returns the format and the fingerprint of an entry. The fingerprint is nil if the text is not an entry.
local function shapeOf(text)
  local format = string.match(text, '^1 ') or string.match(text, '^2 %S+ ')
  return format, format and string.match(text, '^%S+ %d+ [^ &]*(%S*) ', #format + 1)
end

-- Returns the text to store and its expiry: the added entry alone, or a bundle with the stored entries of other shapes.
local function withOtherShapes(entryKey, added, addedExpiresAt, nowMs)
  local stored = call('MGET', entryKey)[1] -- unlike GET, MGET treats a value of another type as missing
  if not stored then
    return added, addedExpiresAt
  end
  local addedFormat, addedFingerprint = shapeOf(added)
  local others, latestMs = {}, tonumber(addedExpiresAt)

  local function keepIfOtherShape(text, expiresAtMs)
    local format, fingerprint = shapeOf(text)
    local isReplaced = format == addedFormat and (fingerprint == addedFingerprint or fingerprint == '')
    local hasRoom = #others + 1 < SHAPES_MAX
    if fingerprint and not isReplaced and expiresAtMs > nowMs and hasRoom then
      others[#others + 1] = digits(expiresAtMs) .. ' ' .. #text .. ' ' .. text
      latestMs = math.max(latestMs, expiresAtMs)
    end
  end

  if startsWith(stored, BUNDLE_FORMAT) then
    local position = #BUNDLE_FORMAT + 1
    while true do
      local expiresAt, length, textStart = string.match(stored, '^(%d+) (%d+) ()', position)
      if not textStart or textStart + length > #stored + 1 then
        break
      end
      position = textStart + length
      keepIfOtherShape(string.sub(stored, textStart, position - 1), tonumber(expiresAt))
    end
  else
    keepIfOtherShape(stored, nowMs + call('PTTL', entryKey))
  end

  if #others == 0 then
    return added, addedExpiresAt
  end
  return BUNDLE_FORMAT .. addedExpiresAt .. ' ' .. #added .. ' ' .. added .. table.concat(others), digits(latestMs)
end
`

export const FILL_RESULT_CODE = { stored: 1, notStored: 0 } as const

export const FILL: string = `
-- Stores each entry whose ticket is still valid, and ends the ticket.
--
-- KEYS    the text and the ticket of each entry
-- ARGV    the ticket, the text and the expiry of each entry
-- Answer  STORED or NOT_STORED for each entry
local STORED = ${FILL_RESULT_CODE.stored}
local NOT_STORED = ${FILL_RESULT_CODE.notStored}
local KEYS_PER_ENTRY = 2
local ARGUMENTS_PER_ENTRY = 3
${ENTRY_LAYOUT}${HELPERS}${WITH_OTHER_SHAPES}
local nowMs = clockMs()
local answers = {}
for place = 1, #KEYS / KEYS_PER_ENTRY do
  local keysBefore, argumentsBefore = (place - 1) * KEYS_PER_ENTRY, (place - 1) * ARGUMENTS_PER_ENTRY
  local entryKey, ticketKey = KEYS[keysBefore + 1], KEYS[keysBefore + 2]
  local ticket, text, expiresAt = ARGV[argumentsBefore + 1], ARGV[argumentsBefore + 2], ARGV[argumentsBefore + 3]

  answers[place] = NOT_STORED
  if call('GET', ticketKey) == ticket then
    if tonumber(expiresAt) > nowMs then
      -- A full server checks only a script's first write. This SET comes before the DEL, so that it is rejected there.
      local storedText, storedExpiresAt = withOtherShapes(entryKey, text, expiresAt, nowMs)
      call('SET', entryKey, storedText, 'PXAT', storedExpiresAt)
      answers[place] = STORED
    else
      call('DEL', entryKey)
    end
    call('DEL', ticketKey)
  end
end
return answers
`

export const ABANDON: string = `
-- Ends the tickets that were granted to this token.
--
-- KEYS    the tickets
-- ARGV    token
local ticketKeys, token = KEYS, ARGV[1]
${TICKET_LAYOUT}${HELPERS}
for _, ticketKey in ipairs(ticketKeys) do
  local ticket = call('GET', ticketKey)
  if ticket and startsWith(ticket, token .. ' ') then
    call('DEL', ticketKey)
  end
end
return {}
`
