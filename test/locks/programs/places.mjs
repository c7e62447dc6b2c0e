// Takes all permits of a semaphore and keeps them until the process is killed.
import { createLeases } from 'holdfast'
import { args, printLine } from './client.mjs'
import { connect } from './stores.mjs'

const [url, key, limit, ttlMs] = args
const { store } = await connect(url)
const leases = createLeases({ store, holder: 'killed', ttlMs: Number(ttlMs), callTimeoutMs: ttlMs / 3, waitMs: 40_000 })

for (let permit = 0; permit < limit; permit++) await leases.acquire(key, { limit: Number(limit) })
printLine('holding')
