// A schedule set creates schedules from a list that the application supplies. If that list has a problem, the set
// stores it under `<name>#health` for monitoring. The record expires, so a healthy or retired set has none.
import type { Json, LeaseRecord } from '../../protocol/contract.js'
import { stringOrUndefined, truncateForStorage } from './stored-text.js'

/** A set's name leaves room for `#permits`, so this suffix must not be longer. */
export const HEALTH_SUFFIX = '#health'
/** Leaves room for the field's name in the 4 KiB of a `meta`. */
const DETAIL_BYTES_MAX = 3_500

export const encodeListProblem = (detail: string): Json => ({
  listProblem: truncateForStorage(detail, DETAIL_BYTES_MAX),
})

/** Undefined for an unrelated record, such as an application's lock of the same key. */
export const parseListProblem = (key: string, record: LeaseRecord | null | undefined): string | undefined =>
  key.endsWith(HEALTH_SUFFIX) ? stringOrUndefined(Object(record?.meta).listProblem) : undefined
