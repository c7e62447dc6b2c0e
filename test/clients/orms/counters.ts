// Uses entities of the table `counters`, for what the guides say about TypeORM's `save` and MikroORM's identity map.
import { EntitySchema as MikroSchema } from '@mikro-orm/core'
import { MikroORM } from '@mikro-orm/postgresql'
import { DataSource, EntitySchema } from 'typeorm'
import type { Counters } from '../../stores/shared/sql/opened-orm.js'

interface Counter {
  id: number
  n: number
}

export const COLUMNS = { id: { type: 'integer', primary: true }, n: { type: 'integer' } } as const

export const counters: Counters = {
  async saveAll(url, ids, admit) {
    const Counter = new EntitySchema<Counter>({ name: 'counters', columns: COLUMNS })
    const db = await new DataSource({ type: 'mysql', url, entities: [Counter] }).initialize()
    const changed = ids.map((id) => ({ id, n: 1 }))
    await db.transaction((tx) => admit(tx).then(() => tx.save(Counter, changed))).finally(() => db.destroy())
  },

  async readAgain(url, between, options) {
    const Counter = new MikroSchema<Counter>({ name: 'counters', properties: COLUMNS })
    const orm = await MikroORM.init({ entities: [Counter], clientUrl: url })
    const em = orm.em.fork()
    await em.findOneOrFail(Counter, 1)
    await between()
    return em.transactional(async (tx) => (await tx.findOneOrFail(Counter, 1)).n, options).finally(() => orm.close())
  },
}
