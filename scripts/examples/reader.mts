// The reader's own functions, which the examples of the docs can call without defining them.

declare global {
  /** Charges a payment. Its provider charges only once for each idempotency key. */
  var charge: (
    amount: number,
    options?: { idempotencyKey?: string; reference?: string; signal?: AbortSignal },
  ) => Promise<{ id: string; amount: number }>
  /** Looks up an earlier charge at the provider. */
  var findCharge: (idempotencyKey: string) => Promise<{ id: string; amount: number } | undefined>
  var findUser: (id: number) => Promise<{ id: number; orgId: number }>
  var saveUser: (id: number, name: string) => Promise<void>
  var fetchRate: (currency: string) => Promise<number>
  var paySalaries: () => Promise<number>
  var writeReport: (signalOrTime?: AbortSignal | Date) => Promise<string>
}

globalThis.charge = async (amount) => ({ id: 'charge-1', amount })
globalThis.findCharge = async () => undefined
globalThis.findUser = async (id) => ({ id, orgId: 7 })
globalThis.saveUser = async () => {}
globalThis.fetchRate = async () => 1.25
globalThis.paySalaries = async () => 7
globalThis.writeReport = async () => 'a report'
