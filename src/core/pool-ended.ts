// Recognizes the errors of pg, postgres.js and mysql2 for a pool that the application has ended.
import { messageOf } from './causes.js'

const POOL_ENDED = /Cannot use a pool after calling end|CONNECTION_ENDED|pool is closed/i

/** Such a pool never works again. `error` is the client's own error. */
export const isPoolEnded = (error: unknown): boolean =>
  POOL_ENDED.test(messageOf(error)) || Object(error).code === 'CONNECTION_ENDED'
