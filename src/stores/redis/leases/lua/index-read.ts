// Lua that fetches single entries from the lists of a large lease record, such as its queue of waiters. index-layout.ts
// draws these parts:
// - The tail is the MessagePack array after the record's fixed fields. The "tail head" is its part before the lists.
// - The directory has the offsets of all other parts, so `readDirectory` must run first.
// - A cell has one entry of a list, or a gap where one was removed.
// - The buckets are a hash table of the cells by claim (request id), and the log lists them by expiry.
//
// Functions without `local` are declared in indexes.ts.
import { LIST_VARIABLES, STATE_VARIABLES } from './index-layout.js'
import { indentLua, sectionHeading } from './render.js'

/**
 * `state` is the decoded record, and `list` one of `state.lists`. `STATE_VARIABLES` and `LIST_VARIABLES` expand to the
 * directory's fields, such as `list.logStart`.
 *
 * GETRANGE and `cmsgpack` take an offset, which counts from 0, whereas `string.sub` and `struct.unpack` take a
 * position, which counts from 1.
 *
 * Removing or renewing an entry leaves its old bucket and log item in place. So `lookUp` and `firstToExpire` check each
 * hit against the cell itself.
 */
export const READ_INDEXED = `${sectionHeading('Reading an indexed record', 'index-read.ts')}
function readRange(key, offset, size)
  rangesRead = rangesRead + 1
  return redis.call('GETRANGE', key, offset, offset + size - 1)
end

local function hashOf(claim)
  return tonumber(string.sub(redis.sha1hex(claim), 1, HASH_DIGITS), 16)
end

-- Changes the number of indexed entries that have this limit.
function countLimit(list, limit, change)
  local count = (list.countByLimit[limit] or 0) + change
  list.countByLimit[limit] = count > 0 and count or nil
end

-- Decodes the cell at this offset of the record, and caches it. Throws if the bytes end inside the cell's entry.
function decodeCell(list, offset, bytes, offsetInBytes)
  local cell
  local markEnd = offsetInBytes + GAP_MARK_BYTES
  if string.sub(bytes, offsetInBytes + 1, markEnd) == GAP_MARK then
    local paddingSize = struct.unpack(LENGTH_FORMAT, bytes, markEnd + 1)
    cell = { offset = offset, size = GAP_HEADER_BYTES + paddingSize }
  else
    local entryEnd, entry = cmsgpack.unpack_one(bytes, offsetInBytes)
    if entryEnd < 0 then
      entryEnd = #bytes -- cmsgpack returns -1 at the end of its input
    end
    cell = {
      offset = offset,
      size = entryEnd - offsetInBytes,
      entry = entry,
      loggedExpiryUs = entry[list.expiryField],
      limit = limitOf(list, entry), -- as counted in list.countByLimit
    }
    list.cells[entry] = cell
  end
  list.cells[offset] = cell
  return cell
end

-- The size of an entry is not stored, so more and more bytes are read until they decode.
function cellAt(list, offset)
  local guessedSize = 256
  while not list.cells[offset] do
    local bytes = readRange(list.key, offset, guessedSize)
    local isDecoded = pcall(decodeCell, list, offset, bytes, 0)
    if not isDecoded and #bytes < guessedSize then
      error('damaged record: ' .. list.key)
    end
    guessedSize = guessedSize * 8
  end
  return list.cells[offset]
end

-- Returns the cell of the claim. If there is none, returns nil, the offset of an empty bucket, and the claim's hash.
function lookUp(list, claim)
  local hash = hashOf(claim)
  for probe = hash, hash + list.bucketCount do
    local bucketOffset = list.bucketsStart + (probe % list.bucketCount) * BUCKET_BYTES
    local bucket = readRange(list.key, bucketOffset, BUCKET_BYTES)
    local storedHash, cellOffset = struct.unpack(BUCKET_FORMAT, bucket)
    if cellOffset == 0 then
      return nil, bucketOffset, hash
    end
    if storedHash == hash then
      local cell = cellAt(list, cellOffset)
      if cell.entry and cell.entry[CLAIM] == claim then
        return cell
      end
    end
  end
end

-- Returns the indexed entry that expires first, and sets list.soonestUs to its expiry. Drops outdated items of the log.
function firstToExpire(list)
  while list.indexedCount > 0 and list.logStart < list.logEnd do
    local item = readRange(list.key, list.logStart, ITEM_BYTES)
    local expiryUs, cellOffset = struct.unpack(ITEM_FORMAT, item)
    local entry = cellAt(list, cellOffset).entry
    if entry and entry[list.expiryField] == expiryUs then
      list.soonestUs = expiryUs
      return entry
    end
    list.logStart = list.logStart + ITEM_BYTES
  end
  list.soonestUs = math.huge
  list.logStart = list.logEnd
  return nil
end

-- Reads the tail head and the directory into the state. The bytes are the beginning of the record.
function readDirectory(state, bytes, tailPosition)
  local function ensureLoaded(position, size)
    local lastPosition = position + size - 1
    if #bytes < lastPosition then
      bytes = readRange(state.key, 0, lastPosition)
    end
  end

  ensureLoaded(tailPosition + META_LENGTH_OFFSET, LENGTH_BYTES)
  local metaSize = struct.unpack(LENGTH_FORMAT, bytes, tailPosition + META_LENGTH_OFFSET)
  ensureLoaded(tailPosition, TAIL_HEAD_BYTES + HEADER_BYTES + GAP_HEADER_BYTES + metaSize)
  local _arrayTag, _tailLength, revoked, _stringTag, meta, _doubleTag, reservedUntilUs, watched, afterTailHead =
    struct.unpack(TAIL_HEAD_FORMAT, bytes, tailPosition)
  state.main[REVOKED] = revoked
  state.main[META] = meta
  state.reservedUntilUs = reservedUntilUs
  state.watched = watched

  local afterGapMark = afterTailHead + HEADER_BYTES + GAP_MARK_BYTES
  local directorySize, position = struct.unpack(LENGTH_FORMAT, bytes, afterGapMark)
  ensureLoaded(position, directorySize)
  ${STATE_VARIABLES}, position = struct.unpack(STATE_FORMAT, bytes, position)
  for _, list in ipairs(state.lists) do
    ${indentLua(2, LIST_VARIABLES)},
    position = struct.unpack(LIST_FORMAT, bytes, position)

    list.key = state.key
    list.cells = {} -- the decoded cells, both by offset and by entry
    list.cellByClaim = {} -- the results of lookUp. false: the claim is not in the list
    list.changedCells = {} -- the set of cells that a patch must write
  end
  local _nextOffset
  _nextOffset, state.ended.countByLimit, state.queue.countByLimit, state.shared.countByLimit =
    cmsgpack.unpack_limit(bytes, LIST_COUNT, position - 1)
end
`
