// Forked by store.test.ts. On the parent's signal, each of its stores tries to acquire the same ten keys in a database
// that has no tables yet, while other processes do the same. It sends back the granted keys and any errors.
import { createPool } from 'mysql2/promise'
import { mysqlStore } from '../../../../dist/stores/mysql/index.js'

const [url, poolCount] = process.argv.slice(2)
const pools = Array.from({ length: Number(poolCount) }, () => createPool({ uri: url, connectionLimit: 1 }))
const stores = pools.map((pool) => mysqlStore(pool))

process.on('message', async () => {
  const granted = []
  const errors = []

  await Promise.all(
    stores.flatMap((store, storeIndex) =>
      Array.from({ length: 10 }, async (_, keyIndex) => {
        const request = {
          key: `key ${keyIndex}`,
          claim: `${process.pid} ${storeIndex} ${keyIndex}`,
          holder: `${process.pid}`,
          ttlMs: 600_000,
        }
        try {
          if ((await store.acquire(request, { timeoutMs: 240_000 })).is === 'granted') granted.push(request.key)
        } catch (error) {
          errors.push(String(error))
        }
      }),
    ),
  )

  process.send({ granted, errors })
})
process.send('ready')
