// Runs examples from doc comments, one after another in this process. comments.ts passes their files as arguments.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { pathToFileURL } from 'node:url'
import mongoose from 'mongoose'
import { createPool } from 'mysql2/promise'
import pg from 'pg'
import { resetGlobals } from './comments-prelude.js'

const CREATE_USERS_TABLE = 'create table if not exists users (id int primary key, name text)'
await new pg.Pool().query(CREATE_USERS_TABLE)
await createPool(String(process.env.MYSQL_URL)).query(CREATE_USERS_TABLE)

const billing = createServer((_request, response) => response.end()).listen(0, '127.0.0.1')
await once(billing, 'listening')
process.env.BILLING_URL = `http://127.0.0.1:${(billing.address() as AddressInfo).port}`

for (const path of process.argv.slice(2)) {
  const cleanUp = resetGlobals()
  await import(pathToFileURL(path).href).catch((error) => {
    console.error(path, error)
    process.exitCode = 1
  })
  await cleanUp()
  // One example turns this on, after which a cache without Mongoose's adapter would be refused.
  mongoose.set('transactionAsyncLocalStorage', false)
}
// These short examples leave their connections open.
process.exit()
