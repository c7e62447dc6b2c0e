// Opens Prisma 8 on a database with the tables `notes` and `replies`. Its objects are not cast, so compiling this file
// checks their types.
import { defineContract, postgres15, postgresDriver, rel } from '@prisma/orm-postgres/contract-builder'
import postgres, { type PostgresOptionsBase } from '@prisma/orm-postgres/runtime'
import pg from 'pg'
import type { OpenedOrm, OrmOptions } from '../../stores/shared/sql/opened-orm.js'

const contract = defineContract(
  { requiredCapabilities: [...postgres15, ...postgresDriver] },
  ({ field, model, type }) => {
    const text = () => field.column(type.String())
    const Reply = model('Reply', { fields: { id: text().id(), note: text() } }).sql({ table: 'replies' })
    const relations = { replies: rel.hasMany(Reply, { by: 'note' }) }
    const Note = model('Note', { fields: { id: text().id() }, relations }).sql({ table: 'notes' })
    return { models: { Note, Reply } }
  },
)

/** The tests create their tables with SQL, so Prisma has not signed the database. */
export const connect = (options: PostgresOptionsBase & ({ url: string } | { pg: pg.Pool | pg.Client })) =>
  postgres({ contract, verifyContractSignature: false, ...options })

export function open({ url, poolSize }: OrmOptions): OpenedOrm {
  const pool = poolSize === undefined ? undefined : new pg.Pool({ connectionString: url, max: poolSize })
  const db = connect(pool === undefined ? { url } : { pg: pool })
  return {
    db,
    transaction: (work) => db.transaction((tx) => work(tx, (id) => tx.orm.public.Note.create({ id }))),
    savepoint: (tx: Pick<typeof db, 'transaction'>, work) => tx.transaction(work),
    close: () => db.close().then(() => pool?.end()),
  }
}
