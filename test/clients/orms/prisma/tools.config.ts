// The configuration of Prisma's migration tools. With an adapter they run on the WebAssembly engine of the npm package.
import { PrismaLibSQL } from '@prisma/adapter-libsql'
import { PrismaPg } from '@prisma/adapter-pg'
import pg from 'pg'
import { defineConfig } from 'prisma/config'

const TEXT_OID = 25
const NAME_OID = 19
const CHAR_OID = 18

/** The adapter rejects two types of Postgres's catalogs, which the tools read. This client reports them as text. */
class Client extends pg.Client {
  constructor(config: pg.ClientConfig) {
    super(config)
    this.connection.on('rowDescription', ({ fields }: { fields: pg.FieldDef[] }) => {
      for (const field of fields) if ([NAME_OID, CHAR_OID].includes(field.dataTypeID)) field.dataTypeID = TEXT_OID
    })
  }
}

const { hostname: host, port, username: user, pathname, protocol, href } = new URL(process.env.DATABASE_URL ?? '')
const isSqlite = protocol === 'file:'

// The engine drops its shadow database without closing its connection to it.
const poolOptions = { Client, idleTimeoutMillis: 100 }

export default defineConfig({
  experimental: { adapter: true, externalTables: true },
  engine: 'js',
  schema: isSqlite ? 'sqlite.prisma' : 'postgresql.prisma',
  tables: { external: process.env.EXTERNAL_TABLES?.split(',') ?? [] },
  migrations: { path: process.env.MIGRATIONS ?? '' },
  adapter: async () =>
    isSqlite
      ? new PrismaLibSQL({ url: href })
      : new PrismaPg({ host, port: Number(port), user, database: pathname.slice(1), ...poolOptions }),
})
