// The Postgres store under the whole suite on one server, with pg.

import { PostgresServer } from '../../../servers/postgres.js'
import { clientKind } from '../clients.js'
import { postgresConformance } from '../conformance.js'

const servers = { start: () => PostgresServer.start(), stop: (server: PostgresServer) => server.stop() }

postgresConformance('postgres, pg', servers, ({ url }) => clientKind('pg').open(url))
