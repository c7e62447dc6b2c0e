// The record of a key has three lists: ended claims (request ids), waiters and shared holders. A small record is
// decoded whole, whereas a large one is read lazily through indexes. This Lua gives both the same list operations. They
// change only Lua tables, so a script that fails before `write` leaves the record unchanged.
import { sectionHeading } from './render.js'

/**
 * An entry is an array with its id at `CLAIM`. Its limit is the most holders that it allows on the key.
 *
 * An indexed entry is stored in a cell, a byte range of the record: `{ offset, size, entry, limit }`. Removing the
 * entry leaves a gap, a cell without `entry`, so that no offset moves. Changes must keep these fields of a list true:
 *
 *   firstOffset, cellsEnd  all indexed entries lie between these offsets
 *   indexedCount           the number of indexed entries
 *   countByLimit           how many of them have each limit
 *   wokenEnd, wokenCount   the waiters before this offset have been woken, and this is their number
 *   soonestUs, latestUs    a lower and an upper bound for the stored expiries
 *   cells                  the cells decoded so far, both by offset and by entry
 *   cellByClaim            the results of earlier lookups: a cell, or false if the claim is absent
 *   changedCells           the set of cells that the next write in place (a patch) must store
 *
 * Reads `nowUs`, the server's time, and calls the functions of indexes.ts. `cellAt` fetches a cell by offset, `lookUp`
 * by claim, and `firstToExpire` reads the index by expiry (the log). These are undefined for a small record.
 */
export const LISTS = `${sectionHeading('Lists', 'lists.ts')}
-- A list is its indexed entries, followed by list.entries. In a small record, indexedCount is 0, and list.entries has
-- everything. In a large record, indexed entries stay in Redis until they are needed, and list.entries has the new
-- ones.
local NO_FIELD = 0 -- the limitField of entries that have no limit

-- The table has eight fields, because a ninth would double its size. readDirectory adds those of an indexed list.
local function newList(expiryField, limitField)
  return {
    entries = {},
    expiryField = expiryField, -- where an entry has its expiry
    limitField = limitField, -- where an entry has its limit
    indexedCount = 0,
    firstOffset = 0,
    wokenEnd = 0,
    wokenCount = 0,
    soonestUs = math.huge,
  }
end

local function size(list)
  return list.indexedCount + #list.entries
end

local function add(list, entry)
  list.entries[#list.entries + 1] = entry
end

-- Only an indexed entry has a cell.
local function cellOf(list, entry)
  return list.indexedCount > 0 and list.cells[entry]
end

-- Returns the entry of a claim, or nil.
local function find(list, claim)
  local entries = list.entries
  for place = 1, #entries do
    if entries[place][CLAIM] == claim then
      return entries[place]
    end
  end
  if list.indexedCount == 0 then
    return nil
  end
  local cell = list.cellByClaim[claim]
  if cell == nil then
    cell = lookUp(list, claim) or false
    list.cellByClaim[claim] = cell
  end
  return cell and cell.entry or nil
end

-- Iterates in order, from an offset or from the start. An indexed entry comes with the offset after it.
local function each(list, fromOffset)
  local offset = math.max(fromOffset or 0, list.firstOffset)
  local place = 0
  return function()
    while list.indexedCount > 0 and offset < list.cellsEnd do
      local cell = cellAt(list, offset)
      offset = offset + cell.size
      if cell.entry then
        return cell.entry, offset
      end
      -- The cell is a gap. Later iterations begin after it.
      if cell.offset == list.firstOffset then
        list.firstOffset = offset
      end
      if cell.offset == list.wokenEnd then
        list.wokenEnd = offset
      end
    end
    place = place + 1
    return list.entries[place]
  end
end

local function first(list)
  if list.indexedCount == 0 then
    return list.entries[1]
  end
  local nextEntry = each(list)
  local entry = nextEntry()
  return entry
end

-- Returns all entries as an array. Its cost grows with the list, even with indexes.
local function all(list)
  if list.indexedCount == 0 then
    return list.entries
  end
  local entries = {}
  local bytes = readRange(list.key, list.firstOffset, list.cellsEnd - list.firstOffset)
  local offset = list.firstOffset
  while offset < list.cellsEnd do
    local cell = list.cells[offset] or decodeCell(list, offset, bytes, offset - list.firstOffset)
    entries[#entries + 1] = cell.entry -- nil for a gap, which appends nothing
    offset = offset + cell.size
  end
  for _, entry in ipairs(list.entries) do
    entries[#entries + 1] = entry
  end
  return entries
end

-- Call this after changing a field of an entry, so that a patch writes the entry.
local function markChanged(list, entry)
  local cell = cellOf(list, entry)
  if not cell then
    return
  end
  list.changedCells[cell] = true
  countLimit(list, cell.limit, -1)
  cell.limit = limitOf(list, entry)
  countLimit(list, cell.limit, 1)
end

local function remove(list, entry)
  local cell = cellOf(list, entry)
  if cell then
    cell.entry = nil -- the cell becomes a gap
    list.changedCells[cell] = true
    list.indexedCount = list.indexedCount - 1
    countLimit(list, cell.limit, -1)
    if cell.offset < list.wokenEnd then
      list.wokenCount = list.wokenCount - 1
    end
    return
  end
  for place = 1, #list.entries do
    if list.entries[place] == entry then
      table.remove(list.entries, place)
      return
    end
  end
end

-- Returns an indexed entry that has expired, or nil.
local function findExpiredIndexed(list)
  local entry = list.soonestUs <= nowUs and firstToExpire(list)
  if entry and entry[list.expiryField] <= nowUs then
    return entry
  end
  return nil
end

-- Removes the expired entries.
local function sweep(list)
  local expired = findExpiredIndexed(list)
  while expired do
    remove(list, expired)
    expired = findExpiredIndexed(list)
  end
  local entries = list.entries
  local keptCount = 0
  for place = 1, #entries do
    local entry = entries[place]
    entries[place] = nil
    if entry[list.expiryField] > nowUs then
      keptCount = keptCount + 1
      entries[keptCount] = entry
    end
  end
end

local function soonestExpiry(list)
  local soonestUs = math.huge
  if list.indexedCount > 0 then
    firstToExpire(list) -- makes list.soonestUs exact
    soonestUs = list.soonestUs
    -- The log gets the expiries that this batch has changed only when the record is written.
    for cell in pairs(list.changedCells) do
      if cell.entry then
        soonestUs = math.min(soonestUs, cell.entry[list.expiryField])
      end
    end
  end
  for _, entry in ipairs(list.entries) do
    soonestUs = math.min(soonestUs, entry[list.expiryField])
  end
  return soonestUs
end

-- The latest expiry in the list, but at least atLeastUs. For an indexed list, the result is an upper bound.
local function latestExpiry(list, atLeastUs)
  local latestUs = atLeastUs
  for _, entry in ipairs(list.entries) do
    latestUs = math.max(latestUs, entry[list.expiryField])
  end
  if list.indexedCount == 0 then
    return latestUs
  end
  for cell in pairs(list.changedCells) do
    if cell.entry then
      latestUs = math.max(latestUs, cell.entry[list.expiryField])
    end
  end
  return math.max(latestUs, list.latestUs)
end

local function smallestLimit(list)
  local smallest = math.huge
  if list.indexedCount > 0 then
    for limit in pairs(list.countByLimit) do
      smallest = math.min(smallest, limit)
    end
  end
  for _, entry in ipairs(list.entries) do
    smallest = math.min(smallest, limitOf(list, entry))
  end
  return smallest
end
`
