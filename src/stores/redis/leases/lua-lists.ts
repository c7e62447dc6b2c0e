// Lua code for the three lists in the record of a key: the waiters, the shared holders, and the ended claims. An ended
// claim was withdrawn or revoked, for example. The record remembers such a claim in order to refuse a late acquire.
//
// A small record is loaded whole, and all entries of a list are then in the Lua array `added`. A large record has
// indexes (lua-index.ts), and its entries are read from Redis only when they are needed. In that case `count` is the
// number of stored entries, and `added` has only the new entries, which come after the stored entries.
//
// These functions change only Lua tables. The script stores the changes at its end, with `write` of lua-record.ts. A
// script that fails before `write` leaves the record unchanged.

/** The operations on a list. If the list is indexed, `all` is the only operation whose cost grows with the list. */
export const LISTS = `
-- time and limit are the fields of an entry with its expiry and its limit. A ninth field would double the table.
local function newList(time, limit)
  return { added = {}, time = time, limit = limit, count = 0, first = 0, cursor = 0, woken = 0, soonest = math.huge }
end

local function size(list) return list.count + #list.added end
local function add(list, entry) list.added[#list.added + 1] = entry end
local function cellOf(list, entry) return list.count > 0 and list.cells[entry] end

local function find(list, claim)
  local added = list.added
  for i = 1, #added do if added[i][CLAIM] == claim then return added[i] end end
  if list.count == 0 then return nil end
  if list.found[claim] == nil then list.found[claim] = lookUp(list, claim) or false end
  return list.found[claim] and list.found[claim].entry or nil
end

-- Iterates in order, from an offset or from the start. A stored entry comes with the offset after it.
local function each(list, from)
  local at, i = math.max(from or 0, list.first), 0
  return function()
    while list.count > 0 and at < list.stop do
      local cell = cellAt(list, at)
      at = at + cell.size
      if cell.entry then return cell.entry, at end
      if cell.at == list.first then list.first = at end
      if cell.at == list.cursor then list.cursor = at end
    end
    i = i + 1
    return list.added[i]
  end
end

local function first(list) if list.count == 0 then return list.added[1] end return (each(list)()) end

local function all(list)
  if list.count == 0 then return list.added end
  local entries, at, bytes = {}, list.first, range(list.key, list.first, list.stop - list.first)
  while at < list.stop do
    local cell = list.cells[at] or decode(list, at, bytes, at - list.first)
    entries[#entries + 1], at = cell.entry, at + cell.size
  end
  for _, entry in ipairs(list.added) do entries[#entries + 1] = entry end
  return entries
end

-- Call this after a field of an entry was changed.
local function changed(list, entry)
  local cell = cellOf(list, entry)
  if not cell then return end
  list.changed[cell] = true
  tally(list, cell.limit, -1)
  cell.limit = limitOf(list, entry)
  tally(list, cell.limit, 1)
end

local function remove(list, entry)
  local cell = cellOf(list, entry)
  if cell then
    cell.entry, list.changed[cell], list.count = nil, true, list.count - 1
    tally(list, cell.limit, -1)
    if cell.at < list.cursor then list.woken = list.woken - 1 end
  else
    for i = 1, #list.added do if list.added[i] == entry then return table.remove(list.added, i) end end
  end
end

-- A stored entry whose time has passed, if there is one.
local function oneExpired(list)
  local entry = list.soonest <= now and firstToExpire(list)
  return entry and entry[list.time] <= now and entry or nil
end

-- Removes the entries whose time has passed.
local function sweep(list)
  for entry in oneExpired, list do remove(list, entry) end
  local added, kept = list.added, 0
  for i = 1, #added do
    local entry = added[i]
    added[i] = nil
    if entry[list.time] > now then added[kept + 1], kept = entry, kept + 1 end
  end
end

local function soonest(list)
  if list.count > 0 then firstToExpire(list) end
  local time = list.count > 0 and list.soonest or math.huge
  for _, entry in ipairs(list.added) do time = math.min(time, entry[list.time]) end
  return time
end

-- The latest of this time and the times of the entries. For an indexed list it is an upper bound.
local function latest(list, time)
  for _, entry in ipairs(list.added) do time = math.max(time, entry[list.time]) end
  if list.count == 0 then return time end
  for cell in pairs(list.changed) do time = math.max(time, cell.entry and cell.entry[list.time] or 0) end
  return math.max(time, list.latest)
end

local function smallestLimit(list)
  local least = math.huge
  if list.count > 0 then for limit in pairs(list.limits) do least = math.min(least, limit) end end
  for _, entry in ipairs(list.added) do least = math.min(least, limitOf(list, entry)) end
  return least
end
`
