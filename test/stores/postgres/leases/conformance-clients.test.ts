// The Postgres store under the whole suite on one server, with each client but pg.

import { PostgresServer } from '../../../servers/postgres.js'
import { clientKinds } from '../clients.js'
import { postgresConformance } from '../conformance.js'

const servers = { start: () => PostgresServer.start(), stop: (server: PostgresServer) => server.stop() }

for (const kind of clientKinds.filter(({ name }) => name !== 'pg')) {
  postgresConformance(`postgres, ${kind.name}`, servers, ({ url }) => kind.open(url))
}
