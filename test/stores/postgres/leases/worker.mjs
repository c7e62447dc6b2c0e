// On its parent's message, tries to acquire ten keys on a server without tables, concurrently with other processes.
// Replies with the keys that it was granted.
import pg from 'pg'
import { postgresStore } from '../../../../dist/stores/postgres/index.js'

const [url] = process.argv.slice(2)
const pool = new pg.Pool({ connectionString: url, max: 2 })
const store = postgresStore(pool, { listen: false })

process.on('message', async () => {
  try {
    const granted = []
    await Promise.all(
      Array.from({ length: 10 }, async (_, i) => {
        const key = `key ${i}`
        const request = { key, claim: `${process.pid} ${i}`, holder: `${process.pid}`, ttlMs: 600_000 }
        // The timeout is long, because installing the tables waits for all other processes that install them.
        const { is } = await store.acquire(request, { timeoutMs: 60_000 })
        if (is === 'granted') granted.push(key)
      }),
    )
    process.send({ granted })
  } catch (error) {
    process.send({ granted: [], error: String(error) })
  }
})
process.send('ready')
