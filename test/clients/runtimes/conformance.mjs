// Runs the conformance suite on any runtime.
import assert from 'node:assert/strict'
import { postgresStore } from 'holdfast/postgres'
import { redisStore } from 'holdfast/redis'
import { checkConformance, conformance } from 'holdfast/testing'
import { Redis } from 'ioredis'
import pg from 'pg'

/** Long enough for a busy machine. */
const TTL_MS = 4_000
/** Most cases spend their time waiting for a lease to expire. */
const CONCURRENT_CASES = 30

const passMs = (ms) => new Promise((resolve) => setTimeout(resolve, ms))

/** Throws unless every case that applies to the store passes. Returns the counts. */
export async function assertConformance(createTarget) {
  const results = []
  // The lanes share one iterator, so each case runs once.
  const pendingCases = conformance.values()
  async function runLane() {
    for (const testCase of pendingCases) results.push(...(await checkConformance(createTarget, [testCase])))
  }
  await Promise.all(Array.from({ length: CONCURRENT_CASES }, runLane))

  const withOutcome = (expected) => results.filter(({ outcome }) => outcome === expected)
  const failures = withOutcome('failed').map((result) => `${result.case.id}: ${result.error}`)
  assert.equal(failures.length, 0, failures.join('\n'))
  assert.ok(withOutcome('passed').length > conformance.length / 2, 'too few cases apply to the store')
  return `${withOutcome('passed').length} cases passed, ${withOutcome('not applicable').length} do not apply`
}

const assertServerConformance = (open) => assertConformance(() => ({ store: open(), open, passMs, ttlMs: TTL_MS }))

export async function postgresConformance({ DATABASE_URL }) {
  const pool = new pg.Pool({ connectionString: DATABASE_URL })
  const listen = new pg.Pool({ connectionString: DATABASE_URL, max: 3 * CONCURRENT_CASES })
  try {
    return await assertServerConformance(() => postgresStore(pool, { listen }))
  } finally {
    await Promise.all([pool.end(), listen.end()])
  }
}

export async function redisConformance({ REDIS_URL }) {
  const redis = new Redis(REDIS_URL)
  try {
    return await assertServerConformance(() => redisStore(redis))
  } finally {
    await redis.quit()
  }
}
