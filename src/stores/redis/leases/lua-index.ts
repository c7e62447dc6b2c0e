// Lua code that reads and writes a large record. A record is the Redis string with the state of one key. It has three
// lists: ended claims (`ended`), waiters (`queue`) and shared holders (`shared`). A large record also has indexes, so
// that a call reads and writes only the entries that it needs.
//
// Older versions of Holdfast must be able to read an indexed record, so the record keeps the MessagePack format of
// lua-record.ts. Unused bytes are covered by a gap: filler of any size that is encoded as an expired entry. Older
// versions therefore ignore gaps. A gap overwrites each removed entry, and a gap at the end of each list reserves room
// for new entries.
//
// The parts of an indexed record are, in this order:
// - The front: everything before the lists. It has the record's binary fields (the "fixed part" in lua-record.ts),
//   followed by the first four MessagePack fields.
// - The three lists. `ended` begins with an extra gap that contains the directory. The directory has the offsets of the
//   lists and of their indexes. Offsets count from 0.
// - One string with two indexes for each list. The buckets are a hash table with linear probing, which finds an entry
//   by its claim. The log has the expiry and the offset of each entry, sorted by expiry. When an entry is removed or
//   gets a new expiry, its old item stays in the log, and a later read skips that item.
//
// When the reserved room is used up, the whole record is rewritten. A record with n entries then gets room for n more
// changes. An older version of Holdfast drops the indexes whenever it writes the record.

const FORMATS = String.raw`
-- Only this layout begins its tail with a 32-bit array. The gap is ['', 0, 0, 0, 0, '', 0, 0, 1, padding].
local ARRAY, TEXT, DOUBLE, GAP, GAP_SIZE = 0xDD, 0xDB, 0xCB, '\154\160\0\0\0\0\160\0\0\1\219', 15
local BUCKET, BUCKET_SIZE, ITEM, ITEM_SIZE = '>I4I4', 8, '>dI4', 12
local FRONT, OF_RECORD, OF_LIST = '>BI4BBI4c0BdB', '>dI4', '>I4I4I4I4I4I4I4I4I4I4I4I4I4dd'
`

/** Finds and decodes the stored entries of a list. A cell is a table with the offset and size of one entry or gap. */
const READ_INDEXED = `
function range(key, at, size)
  rangesRead = rangesRead + 1
  return redis.call('GETRANGE', key, at, at + size - 1)
end

local function hashOf(claim) return tonumber(string.sub(redis.sha1hex(claim), 1, 7), 16) end

-- Counts the stored entries for each limit.
function tally(list, limit, change)
  local count = (list.limits[limit] or 0) + change
  list.limits[limit] = count > 0 and count or nil
end

function decode(list, at, bytes, from)
  local cell
  if string.sub(bytes, from + 1, from + #GAP) == GAP then
    cell = { at = at, size = GAP_SIZE + struct.unpack('>I4', bytes, from + #GAP + 1) }
  else
    local after, entry = cmsgpack.unpack_one(bytes, from)
    cell = { at = at, size = (after < 0 and #bytes or after) - from, entry = entry, time = entry[list.time],
      limit = limitOf(list, entry) }
    list.cells[entry] = cell
  end
  list.cells[at] = cell
  return cell
end

-- The size of an entry is not stored, so more bytes are read until they decode.
function cellAt(list, at)
  local size = 256
  while not list.cells[at] do
    local bytes = range(list.key, at, size)
    if not pcall(decode, list, at, bytes, 0) and #bytes < size then error('damaged record: ' .. list.key) end
    size = size * 8
  end
  return list.cells[at]
end

-- Returns the cell of the claim. Otherwise returns nil, the offset of a free bucket, and the hash.
function lookUp(list, claim)
  local hash = hashOf(claim)
  for i = hash, hash + list.bucketCount do
    local bucket = list.buckets + i % list.bucketCount * BUCKET_SIZE
    local found, at = struct.unpack(BUCKET, range(list.key, bucket, BUCKET_SIZE))
    if at == 0 then return nil, bucket, hash end
    local cell = found == hash and cellAt(list, at)
    if cell and cell.entry and cell.entry[CLAIM] == claim then return cell end
  end
end

-- The stored entry that expires first. Until this is called, list.soonest is only a lower bound.
function firstToExpire(list)
  while list.count > 0 and list.logFirst < list.logStop do
    local time, at = struct.unpack(ITEM, range(list.key, list.logFirst, ITEM_SIZE))
    local entry = cellAt(list, at).entry
    list.soonest = time
    if entry and entry[list.time] == time then return entry end
    list.logFirst = list.logFirst + ITEM_SIZE
  end
  list.soonest, list.logFirst = math.huge, list.logStop
end

-- Reads the rest of the front, and the directory. v is the beginning of the record, and its tail begins at v[at].
function readDirectory(s, v, at)
  local function need(size) if #v < size then v = range(s.key, 0, size) end end
  need(at + 10)
  need(at + 40 + struct.unpack('>I4', v, at + 7))
  local _
  _, _, s.main[REVOKED], _, s.main[META], _, s.reserved, s.watched, at = struct.unpack(FRONT, v, at)
  at = at + 5 + #GAP
  need(at + 3 + struct.unpack('>I4', v, at))
  s.keptUntil, s.frontSize, at = struct.unpack(OF_RECORD, v, at + 4)
  for _, list in ipairs(s.lists) do
    list.start, list.first, list.stop, list.roomStop, list.cellCount, list.count, list.changesLeft, list.buckets,
      list.bucketCount, list.logFirst, list.logStop, list.cursor, list.woken, list.soonest, list.latest, at =
      struct.unpack(OF_LIST, v, at)
    list.key, list.cells, list.found, list.changed = s.key, {}, {}, {}
  end
  _, s.ended.limits, s.queue.limits, s.shared.limits = cmsgpack.unpack_limit(v, 3, at - 1)
end
`

/** `patch` applies the changes of a call in place. `writeIndexed` writes all entries anew. */
const WRITE_INDEXED = `
-- The bytes of the front and the directory without the fixed part, the meta and the limits.
local FRONT_NUMBERS = 21 + 5 + GAP_SIZE + 12 + 3 * 68

local function put(key, at, bytes) redis.call('SETRANGE', key, at, bytes) end
local function gapOf(size) return GAP .. struct.pack('>I4', size - GAP_SIZE) end
local function arrayOf(count) return struct.pack('>BI4', ARRAY, count) end

local function frontOf(s, fixed)
  local meta = s.main[META]
  local front = fixed
    .. struct.pack(FRONT, ARRAY, 8, s.main[REVOKED], TEXT, #meta, meta, DOUBLE, s.reserved, s.watched)
    .. arrayOf(s.ended.cellCount + 2)
  local directory = struct.pack(OF_RECORD, s.keptUntil, s.frontSize)
  for _, list in ipairs(s.lists) do
    directory = directory .. struct.pack(OF_LIST, list.start, list.first, list.stop, list.roomStop, list.cellCount,
      list.count, list.changesLeft, list.buckets, list.bucketCount, list.logFirst, list.logStop, list.cursor,
      list.woken, list.soonest, list.latest)
  end
  return front .. gapOf(math.max(s.frontSize - #front, GAP_SIZE)) .. directory
    .. cmsgpack.pack(s.ended.limits, s.queue.limits, s.shared.limits)
end

-- Entries with the same ttl arrive in order, and are appended. Any other entry moves the later items.
local function addToLog(list, time, at)
  local bytes, place = struct.pack(ITEM, time, at), list.logStop
  if time < list.latest and list.logFirst < list.logStop then
    local items = range(list.key, list.logFirst, list.logStop - list.logFirst)
    local low, high = 0, #items / ITEM_SIZE
    while low < high do
      local middle = math.floor((low + high) / 2)
      if struct.unpack(ITEM, items, middle * ITEM_SIZE + 1) <= time then low = middle + 1 else high = middle end
    end
    bytes, place = bytes .. string.sub(items, low * ITEM_SIZE + 1), list.logFirst + low * ITEM_SIZE
  end
  put(list.key, place, bytes)
  list.logStop, list.changesLeft = list.logStop + ITEM_SIZE, list.changesLeft - 1
  list.soonest, list.latest = math.min(list.soonest, time), math.max(list.latest, time)
end

-- Encodes the changed and the added entries. Returns whether they fit.
local function prepare(list)
  local changes, stop = #list.added, list.stop
  for cell in pairs(list.changed) do
    cell.bytes = cell.entry and cmsgpack.pack(cell.entry) or gapOf(math.max(cell.size, GAP_SIZE))
    if #cell.bytes > cell.size or (cell.entry and #cell.bytes < cell.size) then return false end
    if cell.entry then changes = changes + 1 end
  end
  for _, entry in ipairs(list.added) do
    stop = stop + #cmsgpack.pack(entry)
    tally(list, limitOf(list, entry), 1)
  end
  return changes <= list.changesLeft and stop + GAP_SIZE <= list.roomStop
end

local function apply(s, list)
  for cell in pairs(list.changed) do
    put(s.key, cell.at, cell.bytes)
    if cell.entry and cell.entry[list.time] ~= cell.time then addToLog(list, cell.entry[list.time], cell.at) end
  end
  for _, entry in ipairs(list.added) do
    local bytes, at, _, bucket, hash = cmsgpack.pack(entry), list.stop, lookUp(list, entry[CLAIM])
    list.stop, list.count, list.cellCount = at + #bytes, list.count + 1, list.cellCount + 1
    put(s.key, at, bytes .. gapOf(list.roomStop - list.stop))
    put(s.key, bucket, struct.pack(BUCKET, hash, at))
    addToLog(list, entry[list.time], at)
  end
  if #list.added > 0 and list ~= s.ended then put(s.key, list.start - 5, arrayOf(list.cellCount + 1)) end
end

-- Writes nothing and returns false unless all changes fit. The numbers of the directory have a fixed size.
function patch(s, fixed)
  for _, list in ipairs(s.lists) do if not prepare(list) then return false end end
  local limits = cmsgpack.pack(s.ended.limits, s.queue.limits, s.shared.limits)
  if #fixed + #s.main[META] + #limits + FRONT_NUMBERS > s.frontSize then return false end
  for _, list in ipairs(s.lists) do apply(s, list) end
  put(s.key, 0, frontOf(s, fixed))
  return true
end

-- Returns the bytes of the entries, the buckets and the log, for entries that begin at list.start.
local function layOut(list, changes)
  local entries, buckets, items, at, time = {}, {}, {}, list.start, list.time
  list.count, list.cellCount, list.changesLeft, list.latest = #list.added, #list.added, changes, 0
  list.bucketCount = 2 * (list.count + changes)
  for i, entry in ipairs(list.added) do
    local hash = hashOf(entry[CLAIM])
    local bucket = hash % list.bucketCount
    while buckets[bucket + 1] do bucket = (bucket + 1) % list.bucketCount end
    entries[i], buckets[bucket + 1] = cmsgpack.pack(entry), struct.pack(BUCKET, hash, at)
    items[i] = { entry[time], at }
    at = at + #entries[i]
  end
  local empty = struct.pack(BUCKET, 0, 0)
  if list.count > 0 then for i = 1, list.bucketCount do buckets[i] = buckets[i] or empty end end
  table.sort(items, function(a, b) return a[1] < b[1] end)
  if list.count > 0 then list.soonest, list.latest = items[1][1], items[list.count][1] end
  for i, item in ipairs(items) do items[i] = struct.pack(ITEM, item[1], item[2]) end
  list.first, list.stop, list.roomStop = list.start, at, at + GAP_SIZE + (at - list.start) + 64 * changes
  return table.concat(entries), table.concat(buckets), table.concat(items)
end

-- Needs all entries in list.added. Redis fills the room between the parts with zeros.
function writeIndexed(s, fixed, total)
  for _, list in ipairs(s.lists) do
    list.limits = {}
    for _, entry in ipairs(list.added) do tally(list, limitOf(list, entry), 1) end
  end
  local limits = cmsgpack.pack(s.ended.limits, s.queue.limits, s.shared.limits)
  s.frontSize = #fixed + #s.main[META] + #limits + FRONT_NUMBERS + 256
  local parts, indexes, at = {}, {}, s.frontSize
  for i, list in ipairs(s.lists) do
    local header = list == s.ended and '' or arrayOf(#list.added + 1)
    list.start = at + #header
    local entries, buckets, log = layOut(list, total)
    parts[#parts + 1], indexes[i] = { at, header .. entries .. gapOf(list.roomStop - list.stop) }, buckets .. log
    at = list.roomStop
  end
  local indexesAt = at
  at = at + 5
  for i, list in ipairs(s.lists) do
    list.buckets, list.logFirst = at, at + list.bucketCount * BUCKET_SIZE
    list.logStop = list.logFirst + list.count * ITEM_SIZE
    parts[#parts + 1] = { at, indexes[i] }
    at = list.logStop + total * ITEM_SIZE
  end
  parts[#parts + 1] = { indexesAt, struct.pack('>BI4', TEXT, at - indexesAt - 5) }
  redis.call('SET', s.key, frontOf(s, fixed), 'PX', math.ceil((s.keptUntil - now) / 1000))
  put(s.key, at - 1, '\\0')
  for _, part in ipairs(parts) do put(s.key, part[1], part[2]) end
end
`

/**
 * A script defines its functions anew in each call, which takes time. A call on a small record does not need the
 * functions for indexed records, so they are defined only when the script calls `defineIndexed()`.
 */
export const INDEXED = `${FORMATS}
local function limitOf(list, entry) return entry[list.limit] or 1 end

local rangesRead, range, tally, decode, cellAt, lookUp, firstToExpire, readDirectory, patch, writeIndexed = 0
local function defineIndexed()
if range then return end
${READ_INDEXED}${WRITE_INDEXED}
end
`
