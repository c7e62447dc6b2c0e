// Starts a MongoDB replica set with one member for the benchmarks, and connects clients to it.
import type { Db } from 'mongodb'
import { MongodbServer } from '../../test/servers/mongodb.js'
import type { Defer } from '../harness/benchmark.js'

let sharedServer: Promise<MongodbServer> | undefined

/** Connects with the driver's defaults. The default server is started once, and exits with this process. */
export async function mongodbDb(defer: Defer, server?: MongodbServer): Promise<Db> {
  if (server === undefined) {
    sharedServer ??= MongodbServer.start()
    return mongodbDb(defer, await sharedServer)
  }
  const client = await server.client().connect()
  defer(() => client.close())
  return client.db()
}
