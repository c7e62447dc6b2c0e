// The Postgres store under the whole suite behind PgBouncer, which gives each transaction another connection:
// statements go through it, and only the one connection that listens goes to the server itself.

import { describe } from 'vitest'
import { PgBouncer, PostgresServer } from '../../../servers/postgres.js'
import { createPgPool, getClientKind } from '../clients.js'
import { defineConformanceTests } from '../conformance.js'

interface Servers {
  readonly server: PostgresServer
  readonly bouncer: PgBouncer
}

const servers = {
  async start(): Promise<Servers> {
    const server = await PostgresServer.start()
    return { server, bouncer: await PgBouncer.start(server) }
  },
  async stop({ server, bouncer }: Servers): Promise<void> {
    await bouncer.stop()
    await server.stop()
  },
}

const connect = ({ server, bouncer }: Servers) => {
  const through = getClientKind('pg').open(bouncer.url, 20)
  const direct = createPgPool(server.url, { max: 2 })
  return {
    client: through.client,
    options: { listen: direct },
    close: () => Promise.all([through.close(), direct.end()]),
  }
}

// Outside the soak, topologies.test.ts tests leases behind PgBouncer.
describe.runIf(process.env.HOLDFAST_SOAK === '1')('in the soak', () => {
  defineConformanceTests('postgres behind PgBouncer', servers, connect)
})
