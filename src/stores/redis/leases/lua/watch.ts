// A release normally wakes only the waiters in the key's queue. With this script, a client outside the queue asks for
// a wake-up too.
import { renderSimpleScript } from './frame.js'

const header = `
-- Marks the key as watched. If the queue is empty, freed of protocol/protocol.ts wakes all watchers of a key. Redis
-- publishes that wake-up only for a marked key. A queued claim gets its own wake-ups, so it needs no mark.
--
-- KEYS    the record
-- ARGV    the claim
-- Answer  OK
`

const body = `
local claim = ARGV[1]
local state = read(KEYS[1])
if state and state.watched == 0 and not find(state.queue, claim) then
  state.watched = 1
  write(state)
end
return OK
`

export const WATCH: string = renderSimpleScript({ name: 'watch', header, body })
