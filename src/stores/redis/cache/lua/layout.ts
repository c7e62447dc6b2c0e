// What the cache stores in Redis. Processes of other versions share these keys, so their layouts must not change.
//
// An entry has up to three keys, all in one Cluster slot:
//   <name>         its text: a header and the cached value
//   <name>:load    its ticket, which exists while a process loads the value from the database
//   <name>:writes  the strongly consistent writes that are in progress
import { NEXT_WRITER_MS, RECENT_TAGS_MAX, SHAPES_MAX } from '../../../../cache/backend/contract.js'

/**
 * An epoch is a cache generation: replacing it turns its entries into misses. A shape identifies the encoding of a
 * value. cache/backend/entry.ts writes and reads the same layout in the client. It can append `~` and a hash of the
 * entry's name to `ttl`, which the scripts copy without reading it.
 */
export const ENTRY_LAYOUT = String.raw`
-- The text of an entry is a header line and the payload. Each field of the header ends with a space, the last with \n:
--
--   +--------+-------+------------+-----------------------------+---------+------+---------+
--   | format | epoch | freshUntil | tagVersions,ttl&fingerprint | version | tags | payload |
--   +--------+-------+------------+-----------------------------+---------+------+---------+
--
--   format       '1', or '2 <name of the shape>'
--   freshUntil   the end of the TTL, in ms of the server's clock
--   tagVersions  one number and a comma for each tag
--   fingerprint  identifies the codec and the types. Optional, with its '&'
--   version      the row's version in decimal digits, or ''
--   tags         separated by commas
--
-- A bundle has the entries of several shapes, newest first. The fields before each entry end with a space:
--
--   +---+-----------+-----------------+-------+ - - - - - + - - - - - - - - + - - - +
--   | 3 | expiresAt | length in bytes | entry | expiresAt | length in bytes | entry | ...
--   +---+-----------+-----------------+-------+ - - - - - + - - - - - - - - + - - - +
local BUNDLE_FORMAT = '3 '
local ANY_FORMAT_PATTERN = '^[123] '
local SHAPES_MAX = ${SHAPES_MAX} -- the most entries in a bundle
`

export const TICKET_LAYOUT = `
-- A ticket is one load's permission to store its value. Its key ends with ':load':
--
--   +-------+-------+-----------+
--   | token | space | grantedAt |    token is the id of the request, not a fencing token
--   +-------+-------+-----------+
`

export const WRITES_LAYOUT = `
-- The key that ends with ':writes' is a hash for the writes of a namespace with the consistency 'strong'. A token is the
-- id of such a write, not a fencing token. Instants are ms of the server's clock.
--
--   +---------+---------------------+
--   | <token> | expiresAt           |    a marker, one for each running write
--   | lock    | <token>             |    the write that has locked the entry
--   | next    | <token> waitsUntil  |    the first write that is waiting for the lock
--   +---------+---------------------+
local LOCK_FIELD = 'lock'
local NEXT_FIELD = 'next'
local NEXT_WRITER_MS = ${NEXT_WRITER_MS} -- how long the lock is reserved for the next write
`

/** A tag labels a group of entries. They store its version, and count as misses once that version changes. */
export const TAGS_LAYOUT = `
-- Every invalidation of a tag increments the tag counter. The key of a tag has its version, which is a value of that
-- counter. A hash remembers the recent invalidations, as a ring buffer:
--
--   +--------------------------+-----------------------------------+
--   | number % RECENT_TAGS_MAX | <number> <SHA-1 of the tag's key> |    number is the counter after the invalidation
--   +--------------------------+-----------------------------------+
local RECENT_TAGS_MAX = ${RECENT_TAGS_MAX}
local RECENT_TAGS_MS = 600000 -- the hash expires this long after its last update
local SHA1_POSITION = -40 -- counted from the end
`
