// The MongoDB server of a benchmark, a replica set of one member, and clients for it.
import type { Db } from 'mongodb'
import { MongodbServer } from '../../test/servers/mongodb.js'
import type { Defer } from '../harness/benchmark.js'

let shared: Promise<MongodbServer> | undefined

/** A client with the driver's defaults. The default server is started once, and ends with this process. */
export async function mongodbDb(defer: Defer, server?: MongodbServer): Promise<Db> {
  if (server === undefined) {
    shared ??= MongodbServer.start()
    return mongodbDb(defer, await shared)
  }
  const client = await server.client().connect()
  defer(() => client.close())
  return client.db()
}
