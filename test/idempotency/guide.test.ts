// @module-tag servers
// Runs the three examples of docs/guides/idempotency.md through a failure, and checks what the page promises.
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, afterEach, expect, it, vi } from 'vitest'
import { docExamples, root } from '../../scripts/examples/found.js'

// The examples run inside the repository, so that their imports of `holdfast` resolve.
mkdirSync(join(root, '.cache'), { recursive: true })
const folder = mkdtempSync(join(root, '.cache/guide-'))
writeFileSync(
  join(folder, 'leases.mjs'),
  "import { memoryRecords } from 'holdfast/memory'\nexport const records = memoryRecords()",
)
afterAll(() => rmSync(folder, { recursive: true }))
afterEach(() => vi.unstubAllGlobals())

async function importExample(functionName: string) {
  const example = docExamples.find(
    ({ from, code }) => from === 'docs/guides/idempotency.md' && code.includes(`function ${functionName}(`),
  )
  const file = join(folder, `${functionName}.ts`)
  writeFileSync(file, example?.code ?? '')
  return (await import(file))[functionName]
}

it('the consumer runs a message again after a failure, but not after a success', async () => {
  const writeReport = vi.fn()
  vi.stubGlobal('writeReport', writeReport)
  const consume = await importExample('consume')
  writeReport.mockClear().mockRejectedValueOnce(new Error('the disk is full'))
  const message = { id: 'message-2', day: '2030-02-01' }

  await expect(consume(message)).rejects.toThrow('the disk is full')
  await consume(message)
  await consume(message)

  expect(writeReport).toHaveBeenCalledTimes(2)
})

it.each([
  { situation: 'went through', id: '1', found: { id: 'first' }, receipt: { id: 'first' } },
  { situation: 'never arrived', id: '2', found: undefined, receipt: { id: 'second' } },
])('if a charge that timed out $situation, the retry returns the only charge', async ({ id, found, receipt }) => {
  vi.stubGlobal('charge', vi.fn().mockRejectedValueOnce(new Error('timeout')).mockResolvedValue({ id: 'second' }))
  vi.stubGlobal('findCharge', async () => found)
  const payOrder = await importExample('payOrder')

  await expect(payOrder({ id, cents: 100 })).rejects.toThrow('timeout')

  expect(await payOrder({ id, cents: 100 })).toEqual(receipt)
})

it('a receipt is sent again after a 429, but after a 500 only once its key is forgotten', async () => {
  const statuses = [429, 500, 200]
  vi.stubGlobal('fetch', async () => new Response(null, { status: Number(statuses.shift()) }))
  const sendReceipt = await importExample('sendReceipt')
  const { records } = await import(join(folder, 'leases.mjs'))
  const order = { id: '7', email: 'ada@example.com' }

  await expect(sendReceipt(order)).rejects.toThrow('busy')
  await expect(sendReceipt(order)).rejects.toThrow('500')
  await expect(sendReceipt(order)).rejects.toMatchObject({ code: 'UNKNOWN_OUTCOME' })

  await records.forget('receipt:7')
  await sendReceipt(order)
  expect(statuses).toEqual([])
})
