// Uses entities of the table `counters` to test what the guides say about TypeORM's `save` and MikroORM's identity map.
import { EntitySchema as MikroSchema } from '@mikro-orm/core'
import { MikroORM } from '@mikro-orm/postgresql'
import { DataSource, EntitySchema } from 'typeorm'
import type { Counters } from '../../stores/shared/sql/opened-orm.js'

interface Counter {
  id: number
  n: number
}

export const COLUMNS = { id: { type: 'integer', primary: true }, n: { type: 'integer' } } as const

/** Returns an entity manager that has loaded counter 1. */
async function loadWithMikroOrm(url: string) {
  const Counter = new MikroSchema<Counter>({ name: 'counters', properties: COLUMNS })
  const orm = await MikroORM.init({ entities: [Counter], clientUrl: url })
  const em = orm.em.fork()
  await em.findOneOrFail(Counter, 1)
  return { Counter, orm, em }
}

export const counters: Counters = {
  async saveAll(url, ids, { cascades }, admit) {
    const Counter = new EntitySchema<Counter & { panel: object }>({
      name: 'counters',
      columns: COLUMNS,
      relations: { panel: { type: 'many-to-one', target: 'panels' } },
    })
    const Panel = new EntitySchema<{ id: number; counters: Counter[] }>({
      name: 'panels',
      columns: { id: COLUMNS.id },
      relations: { counters: { type: 'one-to-many', target: 'counters', inverseSide: 'panel', cascade: true } },
    })
    const db = await new DataSource({ type: 'mysql', url, entities: [Counter, Panel] }).initialize()

    const changedCounters = ids.map((id) => ({ id, n: 1 }))
    await db
      .transaction(async (tx) => {
        await admit(tx)
        await (cascades ? tx.save(Panel, { id: 1, counters: changedCounters }) : tx.save(Counter, changedCounters))
      })
      .finally(() => db.destroy())
  },

  async readAgain(url, betweenReads, options, admit) {
    const { Counter, orm, em } = await loadWithMikroOrm(url)
    await betweenReads()
    return em
      .transactional(async (tx) => {
        await admit(tx)
        const { n } = await tx.findOneOrFail(Counter, 1)
        await admit(tx)
        await tx.transactional(admit)
        return n
      }, options)
      .finally(() => orm.close())
  },

  async readAfterBegin(url, betweenReads, { forks }, admit) {
    const { Counter, orm, em } = await loadWithMikroOrm(url)
    await betweenReads()
    const tx = forks ? em.fork() : em
    await tx.begin()
    try {
      await admit(tx)
      return (await tx.findOneOrFail(Counter, 1)).n
    } finally {
      await tx.rollback()
      await orm.close()
    }
  },
}
