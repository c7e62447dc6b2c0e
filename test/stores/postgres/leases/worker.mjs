// Acquires ten keys on a server without tables, at the same time as other processes, and prints those it was granted.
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
        const asked = { key, claim: `${process.pid} ${i}`, holder: `${process.pid}`, ttlMs: 600_000 }
        const { is } = await store.acquire(asked, { timeoutMs: 60_000 }) // its installation waits for all others
        if (is === 'granted') granted.push(key)
      }),
    )
    process.send({ granted })
  } catch (error) {
    process.send({ granted: [], error: String(error) })
  }
})
process.send('ready')
