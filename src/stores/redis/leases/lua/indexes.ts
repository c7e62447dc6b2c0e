// Lua for the indexes of a large record, with which a call reads and writes only the entries that it needs. They change
// no decision, so skip the index files when you review the rules of a lease.
//
// Without them, each call decodes and rewrites every entry, and blocks the server meanwhile. This is the time of a call
// on a contended lock (the mean of joining the queue, acquiring, renewing and releasing), by INFO commandstats of Redis
// 7.0 on two shared cores. To measure it again, set `mayIndex` in record.ts to false.
//
//   waiters   without indexes   with indexes
//       100            400 µs         150 µs
//     1,000          3,500 µs         140 µs
import { INDEX_LAYOUT } from './index-layout.js'
import { READ_INDEXED } from './index-read.js'
import { PATCH_INDEXED, WRITE_INDEXED } from './index-write.js'
import { indentLua, sectionHeading } from './render.js'

const FUNCTIONS = `${sectionHeading('Indexes', 'indexes.ts')}
local function limitOf(list, entry)
  return entry[list.limitField] or 1
end

local rangesRead = 0 -- how often this call has run readRange

-- A script defines its functions anew in each call, which takes time. These are defined only for a large record.
local readRange, countLimit, decodeCell, cellAt, lookUp, firstToExpire, readDirectory, patch, writeIndexed
local function defineIndexFunctions()
  if readRange then
    return
  end

  ${indentLua(1, READ_INDEXED + PATCH_INDEXED + WRITE_INDEXED)}
end
`

export const INDEXES: string = INDEX_LAYOUT + FUNCTIONS
