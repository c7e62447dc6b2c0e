// What the tests of MongoDB share: a server for one file, clients that are closed after each test, and requests.
import { type Db, MongoClient, type MongoClientOptions } from 'mongodb'
import { type Connection, Mongoose, type MongooseOptions } from 'mongoose'
import { afterAll, afterEach, beforeAll, vi } from 'vitest'
import type { AcquireRequest, Grant, LeaseStore } from '../../../src/protocol/contract.js'
import { MongodbServer, replicaSetUrl } from '../../servers/mongodb.js'

export const MAX_CONCURRENCY = 20

export interface MongodbFixture {
  /** The first member. */
  readonly server: MongodbServer
  readonly members: readonly MongodbServer[]
  /** The database `test`, through a client with the default options. */
  readonly db: Db
  /** The same database, through a new client. */
  connect(options?: MongoClientOptions, url?: string): Db
  /** A new Mongoose, whose connection is not open yet. */
  createMongoose(options?: MongooseOptions): { odm: Mongoose; connection: Connection; open(): Promise<unknown> }
  /** Runs after the test. */
  defer(cleanUp: () => unknown): void
}

/** With `readPreference: 'secondary'`, the driver connects to a lone member only directly. */
const urlOf = (members: MongodbServer[]) => (members.length > 1 ? replicaSetUrl(members) : `${members[0]?.url}`)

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
    connect(options, url = urlOf(members)) {
      const own = new MongoClient(url, options)
      cleanUps.push(() => own.close())
      return own.db()
    },
    createMongoose(options) {
      const odm = new Mongoose(options)
      cleanUps.push(() => odm.disconnect())
      return { odm, connection: odm.connection, open: () => odm.connect(replicaSetUrl(members)) }
    },
    defer: (cleanUp) => void cleanUps.push(cleanUp),
  }
}

let names = 0
export const uniqueName = (): string => `name_${++names}`

export const makeAcquireRequest = (key: string, more: Partial<AcquireRequest> = {}): AcquireRequest => ({
  key,
  claim: uniqueName(),
  holder: 'a test',
  ttlMs: 600_000,
  ...more,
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

/** Makes the server fail or delay commands of the client with this `appName`. Returns the function that ends that. */
export async function failCommand(server: MongodbServer, mode: unknown, data: object): Promise<() => Promise<unknown>> {
  await server.adminCommand({ configureFailPoint: 'failCommand', mode, data })
  return () => server.adminCommand({ configureFailPoint: 'failCommand', mode: 'off' })
}
