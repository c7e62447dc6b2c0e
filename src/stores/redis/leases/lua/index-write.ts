// Lua that writes a large lease record, in place where possible. index-layout.ts draws its parts:
// - The front has the lease's fixed fields, and a directory with the offsets of everything else.
// - Each list, such as the queue of waiters, is a row of cells. A cell has one entry, or a gap where one was removed.
// - The buckets are a hash table of the cells by claim (request id), and the log lists them by expiry.
//
// Functions without `local` are declared in indexes.ts.
import { LIST_VARIABLES, STATE_VARIABLES } from './index-layout.js'
import { indentLua, sectionHeading } from './render.js'

/**
 * Defines `patch(state, fixed)`, where `state` is the decoded record and `fixed` its encoded fixed fields. Each list
 * brings its new entries in `entries`, and its changed or removed ones in `changedCells`.
 *
 * The indexes point at offsets, so a patch never moves a cell. A changed entry must keep its size, new entries must fit
 * between `cellsEnd` and `spareEnd`, and the log takes only `changesLeft` more items. The front is written last,
 * because the other writes update the directory's fields (`LIST_VARIABLES`).
 */
export const PATCH_INDEXED = `${sectionHeading('Changing an indexed record in place', 'index-write.ts')}
local function writeRange(key, offset, bytes)
  redis.call('SETRANGE', key, offset, bytes)
end

-- Begins a gap of this total size. The bytes that already follow it become its padding.
local function gapHeader(size)
  return GAP_MARK .. struct.pack(LENGTH_FORMAT, size - GAP_HEADER_BYTES)
end

local function arrayHeader(length)
  return struct.pack(HEADER_FORMAT, ARRAY_TAG, length)
end

local function neededFrontSize(state, fixed)
  local limits = cmsgpack.pack(state.ended.countByLimit, state.queue.countByLimit, state.shared.countByLimit)
  local headersSize = TAIL_HEAD_BYTES + HEADER_BYTES + GAP_HEADER_BYTES
  local directorySize = STATE_BYTES + LIST_COUNT * LIST_BYTES + #limits
  return #fixed + #state.main[META] + headersSize + directorySize
end

local function encodeFront(state, fixed)
  local meta = state.main[META]
  local tailHead = struct.pack(TAIL_HEAD_FORMAT,
    ARRAY_TAG, TAIL_LENGTH,
    state.main[REVOKED],
    STRING_TAG, #meta, meta,
    DOUBLE_TAG, state.reservedUntilUs,
    state.watched)
  -- Besides its cells, the array of ended claims has two gaps: that of the directory, and the spare gap.
  local beforeGap = fixed .. tailHead .. arrayHeader(state.ended.cellCount + 2)
  local directory = struct.pack(STATE_FORMAT, ${STATE_VARIABLES})
  for _, list in ipairs(state.lists) do
    directory = directory .. struct.pack(LIST_FORMAT,
      ${indentLua(3, LIST_VARIABLES)})
  end
  local limits = cmsgpack.pack(state.ended.countByLimit, state.queue.countByLimit, state.shared.countByLimit)
  local gapSize = math.max(state.frontSize - #beforeGap, GAP_HEADER_BYTES)
  return beforeGap .. gapHeader(gapSize) .. directory .. limits
end

-- Entries with the same TTL arrive in order, and are appended. Any other entry moves the later items.
local function addToLog(list, expiryUs, cellOffset)
  local bytes = struct.pack(ITEM_FORMAT, expiryUs, cellOffset)
  local offset = list.logEnd
  if expiryUs < list.latestUs and list.logStart < list.logEnd then
    -- A binary search for the first item that expires later.
    local items = readRange(list.key, list.logStart, list.logEnd - list.logStart)
    local low = 0
    local high = #items / ITEM_BYTES
    while low < high do
      local middle = math.floor((low + high) / 2)
      local middleExpiryUs = struct.unpack(ITEM_FORMAT, items, middle * ITEM_BYTES + 1)
      if middleExpiryUs <= expiryUs then
        low = middle + 1
      else
        high = middle
      end
    end
    bytes = bytes .. string.sub(items, low * ITEM_BYTES + 1)
    offset = list.logStart + low * ITEM_BYTES
  end
  writeRange(list.key, offset, bytes)
  list.logEnd = list.logEnd + ITEM_BYTES
  list.changesLeft = list.changesLeft - 1
  list.soonestUs = math.min(list.soonestUs, expiryUs)
  list.latestUs = math.max(list.latestUs, expiryUs)
end

-- Encodes the changed cells, and counts the limits of the new entries. Returns whether all changes fit.
local function prepareChanges(list)
  local changeCount = #list.entries
  for cell in pairs(list.changedCells) do
    if cell.entry then
      cell.bytes = cmsgpack.pack(cell.entry)
      if #cell.bytes ~= cell.size then
        return false
      end
      changeCount = changeCount + 1
    elseif cell.size >= GAP_HEADER_BYTES then
      cell.bytes = gapHeader(cell.size)
    else
      return false -- the removed entry is shorter than the smallest gap
    end
  end
  local cellsEnd = list.cellsEnd
  for _, entry in ipairs(list.entries) do
    cellsEnd = cellsEnd + #cmsgpack.pack(entry)
    countLimit(list, limitOf(list, entry), 1)
  end
  return changeCount <= list.changesLeft and cellsEnd + GAP_HEADER_BYTES <= list.spareEnd
end

local function writeChanges(state, list)
  for cell in pairs(list.changedCells) do
    writeRange(state.key, cell.offset, cell.bytes)
    if cell.entry and cell.entry[list.expiryField] ~= cell.loggedExpiryUs then
      addToLog(list, cell.entry[list.expiryField], cell.offset)
    end
  end
  for _, entry in ipairs(list.entries) do
    local bytes = cmsgpack.pack(entry)
    local offset = list.cellsEnd
    local _cell, bucketOffset, hash = lookUp(list, entry[CLAIM])
    list.cellsEnd = offset + #bytes
    list.indexedCount = list.indexedCount + 1
    list.cellCount = list.cellCount + 1
    writeRange(state.key, offset, bytes .. gapHeader(list.spareEnd - list.cellsEnd))
    writeRange(state.key, bucketOffset, struct.pack(BUCKET_FORMAT, hash, offset))
    addToLog(list, entry[list.expiryField], offset)
  end
  -- An array has the cells and the spare gap. The header of the ended claims is written with the front.
  if #list.entries > 0 and list ~= state.ended then
    writeRange(state.key, list.cellsStart - HEADER_BYTES, arrayHeader(list.cellCount + 1))
  end
end

-- Writes all changes and returns true. If one does not fit, writes nothing and returns false.
function patch(state, fixed)
  for _, list in ipairs(state.lists) do
    if not prepareChanges(list) then
      return false
    end
  end
  if neededFrontSize(state, fixed) > state.frontSize then
    return false
  end
  for _, list in ipairs(state.lists) do
    writeChanges(state, list)
  end
  writeRange(state.key, 0, encodeFront(state, fixed))
  return true
end
`

/**
 * Defines `writeIndexed`, for a record that first gets indexes or cannot be patched. The caller sets the expiry in
 * `state.keptUntilUs`.
 */
export const WRITE_INDEXED = `${sectionHeading('Replacing an indexed record', 'index-write.ts')}
-- Places the entries from list.cellsStart on, and sets the list's directory fields. Returns the bytes of the cells, and
-- those of the two indexes.
local function encodeList(list, spareChanges)
  local count = #list.entries
  list.indexedCount = count
  list.cellCount = count
  list.changesLeft = spareChanges
  list.bucketCount = 2 * (count + spareChanges) -- at least half of the buckets stay empty
  list.latestUs = 0

  local cells = {}
  local buckets = {}
  local items = {}
  local offset = list.cellsStart
  for place, entry in ipairs(list.entries) do
    local hash = hashOf(entry[CLAIM])
    local bucket = hash % list.bucketCount
    while buckets[bucket + 1] do
      bucket = (bucket + 1) % list.bucketCount
    end
    buckets[bucket + 1] = struct.pack(BUCKET_FORMAT, hash, offset)
    items[place] = { expiryUs = entry[list.expiryField], offset = offset }
    cells[place] = cmsgpack.pack(entry)
    offset = offset + #cells[place]
  end
  local cellsSize = offset - list.cellsStart
  list.firstOffset = list.cellsStart
  list.cellsEnd = offset
  list.spareEnd = offset + GAP_HEADER_BYTES + cellsSize + SPARE_BYTES_PER_CHANGE * spareChanges
  if count == 0 then
    return '', ''
  end

  local emptyBucket = struct.pack(BUCKET_FORMAT, 0, 0)
  for place = 1, list.bucketCount do
    buckets[place] = buckets[place] or emptyBucket
  end
  table.sort(items, function(left, right)
    return left.expiryUs < right.expiryUs
  end)
  list.soonestUs = items[1].expiryUs
  list.latestUs = items[count].expiryUs
  for place, item in ipairs(items) do
    items[place] = struct.pack(ITEM_FORMAT, item.expiryUs, item.offset)
  end
  return table.concat(cells), table.concat(buckets) .. table.concat(items)
end

-- Needs all entries in list.entries, as after loadAll.
function writeIndexed(state, fixed, entryCount)
  for _, list in ipairs(state.lists) do
    list.countByLimit = {}
    for _, entry in ipairs(list.entries) do
      countLimit(list, limitOf(list, entry), 1)
    end
  end
  state.frontSize = neededFrontSize(state, fixed) + FRONT_SPARE_BYTES

  -- The lists follow the front.
  local parts = {}
  local indexesByList = {}
  local offset = state.frontSize
  for _, list in ipairs(state.lists) do
    local header = list == state.ended and '' or arrayHeader(#list.entries + 1)
    list.cellsStart = offset + #header
    local cells, indexes = encodeList(list, entryCount)
    indexesByList[list] = indexes
    parts[#parts + 1] = { offset = offset, bytes = header .. cells .. gapHeader(list.spareEnd - list.cellsEnd) }
    offset = list.spareEnd
  end

  -- The indexes follow the lists, in one string.
  local headerOffset = offset
  offset = offset + HEADER_BYTES
  for _, list in ipairs(state.lists) do
    list.bucketsStart = offset
    list.logStart = offset + list.bucketCount * BUCKET_BYTES
    list.logEnd = list.logStart + list.indexedCount * ITEM_BYTES
    parts[#parts + 1] = { offset = offset, bytes = indexesByList[list] }
    offset = list.logEnd + entryCount * ITEM_BYTES
  end
  local indexesSize = offset - headerOffset - HEADER_BYTES
  local stringHeader = struct.pack(HEADER_FORMAT, STRING_TAG, indexesSize)
  parts[#parts + 1] = { offset = headerOffset, bytes = stringHeader }

  redis.call('SET', state.key, encodeFront(state, fixed), 'PX', math.ceil((state.keptUntilUs - nowUs) / 1000))
  -- Writing the last byte makes Redis fill the record with zeros, which are also empty buckets.
  writeRange(state.key, offset - 1, '\\0')
  for _, part in ipairs(parts) do
    writeRange(state.key, part.offset, part.bytes)
  end
end
`
