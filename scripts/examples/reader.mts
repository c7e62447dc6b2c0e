// The reader's own functions, which the examples of the docs can call without defining them.
import { createServer, type Server } from 'node:http'

interface KafkaConsumer {
  events: object
  on(): void
  connect(): Promise<void>
  subscribe(subscription: { topics: string[] }): Promise<void>
  run(): Promise<void>
  disconnect(): Promise<void>
}

declare global {
  /** An application of Express or Koa. */
  var app: { listen(port: string | number): Server }
  /** Charges a payment. Its provider charges only once for each idempotency key. */
  var charge: (
    amount: number,
    options?: { idempotencyKey?: string; signal?: AbortSignal },
  ) => Promise<{ id: string; amount: number }>
  /** Looks up an earlier charge at the provider. */
  var findCharge: (idempotencyKey: string) => Promise<{ id: string; amount: number } | undefined>
  var findUser: (id: number) => Promise<{ id: number; orgId: number }>
  var saveUser: (id: number, name: string) => Promise<void>
  var importRows: (signal: AbortSignal) => Promise<void>
  /** A client of KafkaJS. Its consumers receive nothing: test/cache/follow/kafka-guide.test.ts sends them messages. */
  var kafka: { consumer(options: { groupId: string }): KafkaConsumer }
  var paySalaries: () => Promise<number>
  var writeReport: (signalOrTime?: AbortSignal | Date) => Promise<string>
}

globalThis.app = createServer((_request, response) => response.end())
globalThis.charge = async (amount) => ({ id: 'charge-1', amount })
globalThis.findCharge = async () => undefined
globalThis.findUser = async (id) => ({ id, orgId: 7 })
globalThis.saveUser = async () => {}
globalThis.importRows = async () => {}
globalThis.kafka = {
  consumer: () => ({
    events: {},
    on() {},
    async connect() {},
    async subscribe() {},
    async run() {},
    async disconnect() {},
  }),
}
globalThis.paySalaries = async () => 7
globalThis.writeReport = async () => 'a report'
