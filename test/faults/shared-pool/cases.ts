// Tests the fence (G7) with each SQL driver and ORM. Fenced and ordinary transactions share a small pool, while the
// server closes connections at random. Afterwards, the stored rows are checked against the outcomes of the calls.
import { afterAll, beforeAll, expect, it } from 'vitest'
import { bundleProgram } from '../../bundle-program.js'
import { RemoteProcess } from '../../cache/remote.js'
import { SOAK } from '../../runner/soak.js'
import { ORMS } from '../../stores/shared/sql/opened-orm.js'
import type { ClientName } from './clients.js'
import type { Engine } from './engines.js'
import type { Program, Scenario } from './program.js'
import type { EntryPoint } from './traffic.js'
import { findTakenOverTransactions, findViolations, NO_VIOLATIONS, type Violations } from './violations.js'

const CLIENTS = {
  postgres: {
    drivers: ['pg', 'postgres.js 3', 'postgres.js 4'],
    orms: [...ORMS, 'Prisma 7', 'Prisma 8', 'Drizzle on postgres.js', 'Drizzle on postgres.js 4'],
  },
  mysql: { drivers: ['mysql2'], orms: [...ORMS, 'Prisma 7'] },
} as const

/** After a lost connection, these clients can store part of an ordinary transaction, with or without Holdfast. */
const TEARING_CLIENTS: readonly ClientName[] = ['postgres.js 3', 'Drizzle on postgres.js']

const SEED = Number(process.env.HOLDFAST_SEED ?? 1)
const CONNECTIONS_TO_CLOSE = SOAK ? 100 : 60
const TIMEOUT_MS = 600_000

/** `adminUrl` returns a URL that connects as the server's administrator. */
export function defineSharedPoolTests(engine: Engine, adminUrl: () => string): void {
  const { drivers, orms } = CLIENTS[engine]
  const clients = SOAK ? [...drivers, ...orms] : drivers
  let program: RemoteProcess<Program>
  beforeAll(async () => {
    program = new RemoteProcess(await bundleProgram(new URL('program.ts', import.meta.url)), [])
  })
  afterAll(() => program?.kill())

  const runScenario = (client: ClientName, entryPoint: EntryPoint, victims: Scenario['victims']) =>
    program.call('runScenario', {
      engine,
      url: adminUrl(),
      client,
      entryPoint,
      victims,
      seed: SEED,
      connectionsToClose: CONNECTIONS_TO_CLOSE,
    })

  async function runAndFindViolations(client: ClientName, entryPoint: EntryPoint): Promise<Violations> {
    const { writes, holders, neighbours } = await runScenario(client, entryPoint, 'all')

    if (TEARING_CLIENTS.includes(client)) {
      const holderWrites = writes.filter(({ token }) => token > 0)
      return findViolations(holderWrites, holders)
    }
    return findViolations(writes, {
      resolved: [...holders.resolved, ...neighbours.resolved],
      thrown: [...holders.thrown, ...neighbours.thrown],
    })
  }

  it.concurrent.each([
    ...drivers.map((client) => ['fence.transaction', client] as const),
    ...clients.map((client) => ['admit', client] as const),
  ])(
    `%s with %s stores each call atomically and in token order, while pooled connections close (seed ${SEED})`,
    async (entryPoint, client) => expect(await runAndFindViolations(client, entryPoint)).toEqual(NO_VIOLATIONS),
    TIMEOUT_MS,
  )

  it.concurrent.each(drivers)(
    `onceInTransaction with %s stores each call atomically and once, while pooled connections close (seed ${SEED})`,
    async (client) => {
      // This entry point has no fence, so calls may be stored in any order.
      const inAnyOrder = { ...NO_VIOLATIONS, stale: expect.any(Array) }
      expect(await runAndFindViolations(client, 'onceInTransaction')).toEqual(inAnyOrder)
    },
    TIMEOUT_MS,
  )

  for (const client of clients.filter((name) => TEARING_CLIENTS.includes(name))) {
    it.concurrent.each(['admit', 'onceInTransaction'] as const)(
      `%s with ${client} never commits another caller's transaction after losing its connection (seed ${SEED})`,
      async (entryPoint) => {
        const { writes, disconnected } = await runScenario(client, entryPoint, 'holders')

        expect(disconnected).not.toEqual([])
        expect(findTakenOverTransactions(writes, disconnected)).toEqual([])
      },
      TIMEOUT_MS,
    )
  }

  it.concurrent(
    'without a fence, the holders on a shared pool make stale writes (control)',
    async () => expect((await runAndFindViolations(drivers[0], 'no fence')).stale).not.toEqual([]),
    TIMEOUT_MS,
  )
}
