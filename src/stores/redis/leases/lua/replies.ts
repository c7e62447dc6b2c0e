// The replies of the lease scripts. Redis returns lists without names, so the scripts and ../reply.ts both take the
// order of the fields from here.
import { RESULT_CODE } from '../../../shared/result-codes.js'
import { indentLua, sectionHeading } from './render.js'

/** The reply for a grant has only the first three fields. On the fast path it is just the token, instead of a list. */
export const ACQUIRE_FIELDS = ['code', 'token', 'replaced', 'remainingMs', 'holder'] as const

/** The reply for a value that Holdfast did not write. `type` is the result of the command TYPE. */
export const FOREIGN_FIELDS = ['code', 'type'] as const

/** A `LeaseRecord`. A revocation also stores this list in the record, so its order is part of the stored format. */
export const RECORD_FIELDS = [
  'held',
  'holder',
  'claim',
  'token',
  'ttlMs',
  'remainingMs',
  'heldMs',
  'changes',
  'revoked',
  'meta',
  'waiters',
  'holders',
] as const
export const WAITER_FIELDS = ['holder', 'waitedMs'] as const
export const HOLDER_FIELDS = ['holder', 'claim', 'token', 'limit', 'heldMs', 'remainingMs', 'meta'] as const

/** Renders a Lua list with lines such as `lease[HOLDER], -- holder`, for a statement at this depth of indentation. */
export function luaList<Field extends string>(
  depth: number,
  fields: readonly Field[],
  expressions: Readonly<Record<NoInfer<Field>, string>>,
): string {
  const lines = fields.map((field) => `  ${expressions[field]}, -- ${field}`)
  return indentLua(depth, ['{', ...lines, '}'].join('\n'))
}

/** A key is "reserved" while it is free but kept for its first waiter. */
export const RESULT_CODES_LUA = `${sectionHeading('Result codes', 'replies.ts')}
local OK = ${RESULT_CODE.ok}
local NOT_HELD = ${RESULT_CODE.notHeld} -- a revocation found no holder
local NO_TOKEN_LEFT = ${RESULT_CODE.noTokenLeft} -- the next token would exceed 2^53 - 1
local FOREIGN = ${RESULT_CODE.foreign} -- the key has a value that Holdfast did not write

-- Why an acquire was refused:
local REFUSED_HELD = ${RESULT_CODE.refused.held}
local REFUSED_RESERVED = ${RESULT_CODE.refused.reserved}
local REFUSED_ENDED = ${RESULT_CODE.refused.ended}
local REFUSED_REVOKED = ${RESULT_CODE.refused.revoked}

-- Whether the claim that an acquire replaces held the key:
local REPLACED_YES = ${RESULT_CODE.replaced.yes}
local REPLACED_NO = ${RESULT_CODE.replaced.no}
local REPLACED_NOT_REQUESTED = ${RESULT_CODE.replaced.notRequested}

-- Why a renewal or a release found no lease:
local LOST_EXPIRED = ${RESULT_CODE.lost.expired}
local LOST_TAKEN = ${RESULT_CODE.lost.taken}
local LOST_REVOKED = ${RESULT_CODE.lost.revoked}
local LOST_RELEASED = ${RESULT_CODE.lost.released}
`
