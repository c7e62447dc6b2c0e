// One table over the SQL drivers and ORMs: fenced and ordinary transactions share a small pool, while the server closes
// connections at random. The stored rows decide. Guarantee G7.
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

/** After a lost connection, these tear ordinary transactions with or without Holdfast. */
const TEARING: readonly ClientName[] = ['postgres.js 3', 'Drizzle on postgres.js']

const SEED = Number(process.env.HOLDFAST_SEED ?? 1)
const CLOSES = SOAK ? 100 : 60
const TIMEOUT_MS = 600_000

/** `url` logs in as the server's administrator. */
export function defineSharedPoolTests(engine: Engine, url: () => string): void {
  const { drivers, orms } = CLIENTS[engine]
  const clients = SOAK ? [...drivers, ...orms] : drivers
  let program: RemoteProcess<Program>
  beforeAll(async () => {
    program = new RemoteProcess(await bundleProgram(new URL('program.ts', import.meta.url)), [])
  })
  afterAll(() => program?.kill())

  const play = (client: ClientName, entrance: EntryPoint, victims: Scenario['victims']) =>
    program.call('play', { engine, url: url(), client, entrance, victims, seed: SEED, closes: CLOSES })

  async function violationsOf(client: ClientName, entrance: EntryPoint): Promise<Violations> {
    const { writes, holders, neighbours } = await play(client, entrance, 'all')
    if (TEARING.includes(client))
      return findViolations(
        writes.filter(({ token }) => token > 0),
        holders,
      )
    return findViolations(writes, {
      resolved: [...holders.resolved, ...neighbours.resolved],
      thrown: [...holders.thrown, ...neighbours.thrown],
    })
  }

  it.concurrent.each([
    ...drivers.map((client) => ['fence.transaction', client] as const),
    ...clients.map((client) => ['admit', client] as const),
  ])(
    `%s with %s stores whole calls in the order of their tokens, while shared connections close (seed ${SEED})`,
    async (entrance, client) => expect(await violationsOf(client, entrance)).toEqual(NO_VIOLATIONS),
    TIMEOUT_MS,
  )

  it.concurrent.each(drivers)(
    `onceInTransaction with %s stores whole calls once, while shared connections close (seed ${SEED})`,
    async (client) => {
      const inAnyOrder = { ...NO_VIOLATIONS, late: expect.any(Array) }
      expect(await violationsOf(client, 'onceInTransaction')).toEqual(inAnyOrder)
    },
    TIMEOUT_MS,
  )

  for (const client of clients.filter((name) => TEARING.includes(name))) {
    it.concurrent.each(['admit', 'onceInTransaction'] as const)(
      `%s with ${client} takes over no ordinary transaction, while the connections of holders close (seed ${SEED})`,
      async (entrance) => {
        const { writes, disconnected } = await play(client, entrance, 'holders')
        expect(disconnected).not.toEqual([])
        expect(findTakenOverTransactions(writes, disconnected)).toEqual([])
      },
      TIMEOUT_MS,
    )
  }

  it.concurrent(
    'without a fence, the holders on a shared pool write after newer tokens',
    async () => expect((await violationsOf(drivers[0], 'no fence')).late).not.toEqual([]),
    TIMEOUT_MS,
  )
}
