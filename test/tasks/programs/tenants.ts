// One process of the guide's example on tenants' schedules. Arguments: the path of the example, and its environment.
import { AsyncLocalStorage } from 'node:async_hooks'
import { pathToFileURL } from 'node:url'
import type { OperatorClient } from '../../../src/index.js'
import { serve } from '../../cache/remote.js'

const [path = '', environment = ''] = process.argv.slice(2)
Object.assign(process.env, JSON.parse(environment))

const request = new AsyncLocalStorage<string>()
const sent: { name: string; timeMs: number; context: string | undefined }[] = []
let gate: Promise<void> | undefined
let openGate = (): void => {}
Object.assign(globalThis, {
  async deliver(name: string, scheduledFor: Date): Promise<void> {
    sent.push({ name, timeMs: scheduledFor.getTime(), context: request.getStore() })
    await gate
  },
})

const example: {
  save(name: string, cron: string, enabled: boolean): Promise<void>
  remove(name: string): Promise<void>
} = await import(pathToFileURL(path).href)

const { leases }: { leases: OperatorClient } = await import(new URL('leases.mjs', pathToFileURL(path)).href)
const { bill } = await import(new URL('invoices.mjs', pathToFileURL(path)).href)

const functions = {
  ...example,
  save: (name: string, cron: string, enabled: boolean) => request.run(name, () => example.save(name, cron, enabled)),
  runNow: (name: string, scheduledFor: string) => leases.runNow(name, { scheduledFor }),
  bill: (name: string, time: string): Promise<void> => bill(name, new Date(time)),
  billInShutdown: (name: string, time: string): Promise<void> => bill(name, new Date(time), AbortSignal.abort()),
  sent: () => sent,
  /** Makes every digest last until the shutdown has begun. */
  slowDown(): void {
    gate = new Promise((resolve) => {
      openGate = resolve
    })
  },
  shutDown(): Promise<void> {
    const closed = leases.close()
    openGate()
    return closed
  },
}

export type Tenants = typeof functions
serve(functions)
