// Runs the cases of records on one store, each with a target of its own.
import { describe, it } from 'vitest'
import { type RecordsTarget, recordCases } from './record-cases.js'

/** The cases use the same keys, so each target needs data of its own. */
export function defineRecordTests(name: string, create: () => Promise<RecordsTarget> | RecordsTarget): void {
  describe(`records: ${name}`, () => {
    for (const { id, title: about, run } of recordCases) {
      it(`${id}: ${about}`, async () => {
        const target = await create()
        try {
          await run(target)
        } finally {
          await target.close()
        }
      })
    }
  })
}
