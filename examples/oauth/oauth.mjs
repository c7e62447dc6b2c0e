// Returns a tenant's OAuth access token. If it is about to expire, one process refreshes it while the others wait,
// because many providers accept each refresh token only once.
import { setTimeout } from 'node:timers/promises'
import { fingerprintOf, keyOf, once } from 'holdfast/idempotency'
import { pool, records } from './leases.mjs'

const retentionMs = 30 * 86_400_000

async function validToken(tenant) {
  // Tries twice, because `once` may return a stored token that has since expired.
  for (let pass = 0; pass < 2; pass++) {
    // 1. Use the saved token if it is valid for another minute.
    const [old] = (await pool.query('select * from oauth_tokens where tenant = $1', [tenant])).rows
    if (old.expires_at.getTime() > Date.now() + 60_000) return old.access_token

    // 2. Refresh it in one process. If that process crashes, onUnknown: 'run' lets another try.
    const key = keyOf('oauth', tenant, old.expires_at.getTime())
    const fingerprint = fingerprintOf(old.refresh_token)
    // A failure frees the key, so that a replaced refresh token can be tried.
    const options = { key, fingerprint, retentionMs }
    const refreshing = once(records, { ...options, onFailure: () => 'forget', onUnknown: 'run' }, () => newToken(old))
    const next = await refreshing.catch((error) => rescue(old, error))

    // 3. Save the new token.
    await save(old, next)
    if (next.expiresMs > Date.now()) return next.access_token
  }
  throw new Error(`the new token of ${tenant} has already expired`)
}

// Replace this with your provider's request, without retries.
async function refresh(refreshToken) {
  const body = new URLSearchParams({ grant_type: 'refresh_token', refresh_token: refreshToken })
  const response = await fetch(String(process.env.TOKEN_URL), {
    method: 'POST',
    headers: { accept: 'application/json' },
    body,
  })
  return response.json().catch(() => ({ error: `status ${response.status}, without JSON` }))
}

async function newToken(old) {
  const { access_token, refresh_token, expires_in, error } = await refresh(old.refresh_token)
  // Some providers report an error with the status 200.
  if (!access_token || typeof access_token !== 'string') throw new Error(`the provider sent no token: ${error}`)
  const lifeMs = expires_in > 0 ? Math.min(expires_in * 1_000, retentionMs) : 3_600_000
  return { access_token, refresh_token: refresh_token || old.refresh_token, expiresMs: Date.now() + lifeMs }
}

async function save(old, next) {
  const update = `update oauth_tokens set access_token = $1, refresh_token = $2, expires_at = $3
    where tenant = $4 and access_token = $5` // never overwrites a newer token
  const values = [next.access_token, next.refresh_token, new Date(next.expiresMs), old.tenant, old.access_token]
  // Only the message is safe to log: pg's error can contain the row.
  return pool
    .query(update, values)
    .catch(({ message }) => Promise.reject(new Error(`cannot save the token: ${message}`)))
}

async function rescue(old, error) {
  if (error.outcome?.is !== 'returned') throw error // there is no token to rescue
  for (let attempt = 0; attempt < 300; attempt++) {
    if (await save(old, error.outcome.value).catch(console.error)) return error.outcome.value
    await setTimeout(1_000)
  }
  throw new Error(`the new token of ${old.tenant} is lost`)
}

const calls = new Set()

export function accessToken(tenant) {
  const call = validToken(tenant).finally(() => calls.delete(call))
  calls.add(call)
  return call
}

export const close = () => Promise.allSettled(calls)
