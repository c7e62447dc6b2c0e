// The function `bill` of the guide on tenants' schedules, unchanged, on Postgres.
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { expect, it, onTestFinished } from 'vitest'
import { docExamples, root } from '../../../../scripts/examples/found.js'
import { createDatabase } from '../../../../scripts/examples/servers.js'
import { PostgresServer } from '../../../servers/postgres.js'

const PAGE = 'docs/guides/tenant-schedules.md'

it("each of a tenant's days gets one invoice, although runs are repeated, overlap or are left out", async () => {
  const file = join(root, '.cache/guides/invoices.mjs')
  mkdirSync(join(file, '..'), { recursive: true })
  writeFileSync(file, docExamples.find(({ from, name }) => from === PAGE && name === 'invoices')?.code ?? '')
  const { bill } = await import(file)
  const postgres = await PostgresServer.start()
  onTestFinished(() => postgres.stop())
  const pool = new pg.Pool({ connectionString: (await createDatabase(postgres, PAGE)).DATABASE_URL })
  onTestFinished(() => pool.end())
  await pool.query("insert into tenants values ('ada', 'Asia/Tokyo', '2026-03-01')")

  const billAt = (time: string, signal?: AbortSignal) => bill(pool, { id: 'ada', scheduledFor: new Date(time), signal })
  async function daysAfter(...times: string[]) {
    await Promise.all(times.map((time) => billAt(time)))
    return (await pool.query('select day::text from invoices order by day')).rows.map(({ day }) => day)
  }
  expect(await daysAfter('2026-03-01T23:59+09:00')).toEqual([])
  expect(await daysAfter('2026-03-02T03:00+09:00', '2026-03-02T05:00+09:00')).toEqual(['2026-03-01'])
  await expect(billAt('2026-03-04', AbortSignal.abort())).rejects.toThrow('aborted')
  expect(await daysAfter()).toEqual(['2026-03-01'])
  expect(await daysAfter('2026-03-04T03:00+09:00')).toEqual(['2026-03-01', '2026-03-02', '2026-03-03'])
})
