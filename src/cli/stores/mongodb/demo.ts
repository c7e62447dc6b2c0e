// The data of `holdfast demo` in MongoDB: two documents, called registers. A fence protects one of them.
import type { Db } from 'mongodb'
import { mongodbFence } from '../../../stores/mongodb/index.js'
import { type DemoRegisters, tryRegisterWrite } from '../../demo/registers.js'

export async function mongodbRegisters(db: Db, name: string): Promise<DemoRegisters> {
  const options = { readPreference: 'primary', writeConcern: { w: 'majority' } } as const
  const registers = db.collection<{ _id: string; text: string }>(`${name} registers`, options)
  const fence = mongodbFence(db)
  for (const _id of ['plain', 'fenced']) {
    await registers.updateOne({ _id }, { $setOnInsert: { text: '' } }, { upsert: true })
  }
  return {
    write: (_id, text, grant) =>
      tryRegisterWrite(() =>
        _id === 'fenced'
          ? fence.updateOne(registers, grant, { _id }, { $set: { text } })
          : registers.updateOne({ _id }, { $set: { text } }),
      ),
    read: async (_id) => (await registers.findOne({ _id }))?.text ?? '',
    close: async () => void (await registers.drop()),
  }
}
