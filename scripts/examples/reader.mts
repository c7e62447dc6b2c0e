// The reader's own functions, which the examples of the docs can call without defining them.
import { createServer, type Server } from 'node:http'

declare global {
  /** An application of Express or Koa. */
  var app: { listen(port: string | number): Server }
  /** Charges a payment. Its provider charges only once for each idempotency key. */
  var charge: (
    amount: number,
    options?: { idempotencyKey?: string; reference?: string; signal?: AbortSignal },
  ) => Promise<{ id: string; amount: number }>
  /** Looks up an earlier charge at the provider. */
  var findCharge: (idempotencyKey: string) => Promise<{ id: string; amount: number } | undefined>
  var findUser: (id: number) => Promise<{ id: number; orgId: number }>
  var saveUser: (id: number, name: string) => Promise<void>
  var importRows: (signal: AbortSignal) => Promise<void>
  var paySalaries: () => Promise<number>
  var writeReport: (signalOrTime?: AbortSignal | Date) => Promise<string>
}

globalThis.app = createServer((_request, response) => response.end())
globalThis.charge = async (amount) => ({ id: 'charge-1', amount })
globalThis.findCharge = async () => undefined
globalThis.findUser = async (id) => ({ id, orgId: 7 })
globalThis.saveUser = async () => {}
globalThis.importRows = async () => {}
globalThis.paySalaries = async () => 7
globalThis.writeReport = async () => 'a report'
