// Runs the conformance suite against the Postgres store with postgres.js 3, and in the soak also with postgres.js 4.
// conformance.test.ts covers pg.

import { PostgresServer } from '../../../servers/postgres.js'
import { clientKinds } from '../clients.js'
import { defineConformanceTests } from '../conformance.js'

const servers = { start: () => PostgresServer.start(), stop: (server: PostgresServer) => server.stop() }

const skippedClients = process.env.HOLDFAST_SOAK === '1' ? ['pg'] : ['pg', 'postgres.js 4']

for (const kind of clientKinds.filter(({ name }) => !skippedClients.includes(name))) {
  defineConformanceTests(`postgres, ${kind.name}`, servers, ({ url }) => kind.open(url))
}
