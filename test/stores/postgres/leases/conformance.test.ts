// Runs the conformance suite against the Postgres store, on one server and with pg.

import { PostgresServer } from '../../../servers/postgres.js'
import { getClientKind } from '../clients.js'
import { defineConformanceTests } from '../conformance.js'

const servers = { start: () => PostgresServer.start(), stop: (server: PostgresServer) => server.stop() }

defineConformanceTests('postgres, pg', servers, ({ url }) => getClientKind('pg').open(url))
