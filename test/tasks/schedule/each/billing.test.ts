// @module-tag servers
// examples/tenants has a `bill` function that catches up on every day without an invoice. This test extracts it from
// the README and runs it, unchanged, on Postgres.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { docExamples, root } from '../../../../scripts/examples/found.js'
import { createDatabase } from '../../../../scripts/examples/servers.js'
import { PostgresServer } from '../../../servers/postgres.js'

const PAGE = 'examples/tenants/README.md'

it("the example's bill() creates one invoice for each past day, even if runs repeat, overlap or are missed", async () => {
  const exampleFile = join(root, '.cache/guides/invoices.mjs')
  mkdirSync(join(exampleFile, '..'), { recursive: true })
  writeFileSync(exampleFile, docExamples.find(({ from, name }) => from === PAGE && name === 'invoices')?.code ?? '')
  const { bill } = await import(exampleFile)

  const postgres = await PostgresServer.start()
  onTestFinished(() => postgres.stop())
  const pool = new pg.Pool({ connectionString: (await createDatabase(postgres, PAGE)).DATABASE_URL })
  onTestFinished(() => pool.end())
  await pool.query("insert into tenants values ('ada', 'Asia/Tokyo', '2026-03-01')")

  const billAt = (time: string, signal?: AbortSignal) => bill(pool, { id: 'ada', scheduledFor: new Date(time), signal })
  /** Runs `bill` concurrently for these scheduled times, and then reads which days have an invoice. */
  async function invoicedDaysAfterRuns(...times: string[]) {
    await Promise.all(times.map((time) => billAt(time)))
    return (await pool.query('select day::text from invoices order by day')).rows.map(({ day }) => day)
  }

  // The first day has not ended in Tokyo.
  expect(await invoicedDaysAfterRuns('2026-03-01T23:59+09:00')).toEqual([])

  // Two overlapping runs on the next day bill it once.
  expect(await invoicedDaysAfterRuns('2026-03-02T03:00+09:00', '2026-03-02T05:00+09:00')).toEqual(['2026-03-01'])

  // An aborted run bills nothing.
  await expect(billAt('2026-03-04', AbortSignal.abort())).rejects.toThrow('aborted')
  expect(await invoicedDaysAfterRuns()).toEqual(['2026-03-01'])

  // The next run catches up on the missed days.
  expect(await invoicedDaysAfterRuns('2026-03-04T03:00+09:00')).toEqual(['2026-03-01', '2026-03-02', '2026-03-03'])
})
