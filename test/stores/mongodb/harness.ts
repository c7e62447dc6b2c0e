// Helpers for the MongoDB tests: a fixture with a replica set and clients, builders for requests and grants, and fault
// injection.
import { type Db, MongoClient, type MongoClientOptions } from 'mongodb'
import { type Connection, Mongoose, type MongooseOptions } from 'mongoose'
import { afterAll, afterEach, beforeAll, vi } from 'vitest'
import type { AcquireRequest, Grant, LeaseStore } from '../../../src/protocol/contract.js'
import { MongodbServer, replicaSetUrl } from '../../servers/mongodb.js'

/** How many concurrent tests of a file can run at once. */
export const MAX_CONCURRENCY = 20

export interface MongodbFixture {
  /** The first member of the replica set. */
  readonly server: MongodbServer
  readonly members: readonly MongodbServer[]
  /** The database `test`, through a client with the default options. */
  readonly db: Db
  /** The same database, through a new client that is closed after the test. */
  connect(options?: MongoClientOptions, url?: string): Db
  /** A new Mongoose instance, whose connection stays closed until `open` is called. */
  createMongoose(options?: MongooseOptions): { mongoose: Mongoose; connection: Connection; open(): Promise<unknown> }
  /** Runs `cleanUp` after the test. The last one registered runs first. */
  defer(cleanUp: () => unknown): void
}

/** With `readPreference: 'secondary'`, the driver can use a one-member replica set only by a direct connection. */
const connectionUrl = (members: MongodbServer[]) => (members.length > 1 ? replicaSetUrl(members) : `${members[0]?.url}`)

/** Starts a replica set, by default with one member, for the tests of the current file or `describe`. */
export function mongodbFixtureForSuite(start = () => MongodbServer.startReplicaSet([{}])): MongodbFixture {
  vi.setConfig({ maxConcurrency: MAX_CONCURRENCY })
  let members: MongodbServer[] = []
  let client: MongoClient
  const cleanUps: (() => unknown)[] = []

  beforeAll(async () => {
    members = await start()
    client = await new MongoClient(replicaSetUrl(members)).connect()
  })
  afterEach(async () => {
    for (const cleanUp of cleanUps.splice(0).reverse()) await cleanUp()
  })
  afterAll(async () => {
    await client?.close()
    await Promise.all(members.map((member) => member.stop()))
  })

  return {
    get server() {
      return members[0] as MongodbServer
    },
    get members() {
      return members
    },
    get db() {
      return client.db()
    },
    connect(options, url = connectionUrl(members)) {
      const newClient = new MongoClient(url, options)
      cleanUps.push(() => newClient.close())
      return newClient.db()
    },
    createMongoose(options) {
      const mongoose = new Mongoose(options)
      cleanUps.push(() => mongoose.disconnect())
      return { mongoose, connection: mongoose.connection, open: () => mongoose.connect(replicaSetUrl(members)) }
    },
    defer: (cleanUp) => void cleanUps.push(cleanUp),
  }
}

let nameCount = 0
export const uniqueName = (): string => `name_${++nameCount}`

export const makeAcquireRequest = (key: string, overrides: Partial<AcquireRequest> = {}): AcquireRequest => ({
  key,
  claim: uniqueName(),
  holder: 'a test',
  ttlMs: 600_000,
  ...overrides,
})

export async function acquireOrThrow(store: LeaseStore, request: AcquireRequest): Promise<Grant & { ttlMs: number }> {
  const answer = await store.acquire(request)
  if (answer.is !== 'granted') throw new Error(`not granted: ${JSON.stringify(answer)}`)
  return { ...request, token: answer.token }
}

export const makeGrant = (key: string, token: number): Grant => ({
  key,
  token,
  claim: `claim ${token}`,
  holder: 'a test',
})

/** A collection whose `_id` is a string. */
// biome-ignore lint/suspicious/noExplicitAny: each test stores its own fields
export const stringIdCollection = (db: Db, name: string) => db.collection<{ _id: string; [field: string]: any }>(name)

/**
 * Turns on the server's `failCommand` failpoint, and returns a function that turns it off. `mode` is 'alwaysOn' or
 * `{ times }`. `data` lists the commands and how they fail or are delayed. Its `appName` limits that to one client.
 */
export async function failCommand(server: MongodbServer, mode: unknown, data: object): Promise<() => Promise<unknown>> {
  await server.adminCommand({ configureFailPoint: 'failCommand', mode, data })
  return () => server.adminCommand({ configureFailPoint: 'failCommand', mode: 'off' })
}
