// The Postgres store under the whole suite on one server, with postgres.js 3, and in the soak with postgres.js 4.

import { PostgresServer } from '../../../servers/postgres.js'
import { clientKinds } from '../clients.js'
import { defineConformanceTests } from '../conformance.js'

const servers = { start: () => PostgresServer.start(), stop: (server: PostgresServer) => server.stop() }

const leftOut = process.env.HOLDFAST_SOAK === '1' ? ['pg'] : ['pg', 'postgres.js 4']

for (const kind of clientKinds.filter(({ name }) => !leftOut.includes(name))) {
  defineConformanceTests(`postgres, ${kind.name}`, servers, ({ url }) => kind.open(url))
}
