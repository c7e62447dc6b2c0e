// Generates the tables of "Choosing a store" from the stores' capabilities.
// `npx vitest run test/stores/capabilities.test.ts -u` rewrites them.
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { expect, it } from 'vitest'
import type { StoreCapabilities } from '../../src/protocol/contract.js'
import { etcdCapabilities } from '../../src/stores/etcd/index.js'
import { kubernetesCapabilities } from '../../src/stores/kubernetes/index.js'
import { memoryCapabilities } from '../../src/stores/memory/index.js'
import { mongodbCapabilities } from '../../src/stores/mongodb/index.js'
import { mysqlCapabilities } from '../../src/stores/mysql/index.js'
import { natsCapabilities } from '../../src/stores/nats/index.js'
import { postgresCapabilities } from '../../src/stores/postgres/index.js'
import { quorumCapabilities } from '../../src/stores/quorum/leases/capabilities.js'
import { redisCapabilities } from '../../src/stores/redis/index.js'
import { sqliteCapabilities } from '../../src/stores/sqlite/index.js'

const root = fileURLToPath(new URL('../..', import.meta.url))
const page = join(root, 'docs/choosing-a-store.md')
const START = /<!-- The two tables are written by .* -->\n/
const END = '<!-- End of the tables. -->\n'

interface Row {
  readonly id: string
  readonly title: string
  readonly can: StoreCapabilities
  /** Requests to the store, as its page explains them. */
  readonly costs: string
  /** The smallest ttl that the server grants with its default settings, if that is above the store's own minimum. */
  readonly serverTtlMsMin?: number
}

const rows: readonly Row[] = [
  { id: 'memory', title: 'memory', can: memoryCapabilities, costs: 'nothing' },
  {
    id: 'sqlite',
    title: 'SQLite',
    can: sqliteCapabilities,
    costs: 'one transaction on the local disk',
  },
  {
    id: 'redis',
    title: 'Redis',
    can: redisCapabilities,
    costs: 'one script call, shared by up to 128 renewals',
  },
  {
    id: 'postgres',
    title: 'Postgres',
    can: postgresCapabilities,
    costs: 'one statement, shared by concurrent operations (up to 500 renewals)',
  },
  {
    id: 'mysql',
    title: 'MySQL',
    can: mysqlCapabilities,
    costs: 'one call, shared by concurrent operations (up to 500 renewals)',
  },
  {
    id: 'mongodb',
    title: 'MongoDB',
    can: mongodbCapabilities,
    costs: 'one majority write, shared by up to 50 renewals; two writes for a contended key',
  },
  {
    id: 'etcd',
    title: 'etcd',
    can: etcdCapabilities,
    costs: 'one transaction, written to the disks of a majority. Renewals are batched',
    serverTtlMsMin: 2_000,
  },
  {
    id: 'nats',
    title: 'NATS',
    can: natsCapabilities,
    costs: 'a read and a write for an acquire; one write for a release or a renewal',
  },
  {
    id: 'kubernetes',
    title: 'Kubernetes',
    can: kubernetesCapabilities,
    costs: 'one PUT to the API server; the first grant of a key takes 1 s longer',
  },
  {
    id: 'quorum',
    title: 'quorum of 3 Redis',
    can: quorumCapabilities([redisCapabilities, redisCapabilities, redisCapabilities]),
    costs: 'one call to every node, in parallel',
  },
]

const CLOCKS = {
  server: "the server's",
  machine: "the machine's",
  injected: "the machine's, or a virtual one",
  observed: "observed: each waiter's own",
}
const TOKENS = {
  counter: 'a counter',
  microseconds: 'the clock in µs',
  revision: "the cluster's revision",
  sequence: "the stream's sequence",
  transitions: "the Lease's creation time and `leaseTransitions`",
}

const ms = (value: number) => (value < 1_000 ? `${value} ms` : `${value / 1_000} s`)
const table = (head: readonly string[], lines: readonly (readonly string[])[]) =>
  [head, head.map(() => '---'), ...lines].map((cells) => `| ${cells.join(' | ')} |\n`).join('')
const smallestTtl = ({ can, serverTtlMsMin }: Row) =>
  (serverTtlMsMin === undefined ? ms(can.ttlMsMin) : `${ms(serverTtlMsMin)} by default`) +
  (can.ttlMsGrain > 1 ? `, in steps of ${ms(can.ttlMsGrain)}` : '')
const link = ({ id, title }: Row) => `[${title}](stores/${id}.md)`

const tables = () => {
  const keeps = rows.map((row) => [
    link(row),
    CLOCKS[row.can.clock],
    TOKENS[row.can.tokens],
    row.can.holdSurvives.join(', ').replace('fail-over', 'failover'),
    row.can.tokensSurvive.join(', ').replace('fail-over', 'failover'),
  ])
  const costs = rows.map((row) => [
    link(row),
    row.can.wakeUp === 'push' ? 'push' : 'poll',
    row.can.fair ? 'FIFO' : 'none',
    row.can.limit === true ? 'yes' : 'no',
    smallestTtl(row),
    row.costs,
  ])
  return [
    table(['store', 'clock', 'tokens come from', 'a lease survives', 'tokens survive'], keeps),
    table(['store', 'wake-up', 'order of waiters', '`limit`', 'smallest TTL', 'cost of an operation'], costs),
  ].join('\n')
}

it('every store has a row in "Choosing a store"', () => {
  expect(rows.map(({ id }) => id).sort()).toEqual(
    readdirSync(join(root, 'src/stores'))
      .filter((name) => name !== 'shared')
      .sort(),
  )
})

it('"Choosing a store" says what the capabilities say', async () => {
  const text = readFileSync(page, 'utf8')
  const mark = START.exec(text)?.[0] ?? ''
  const [head = '', rest = ''] = text.split(mark)
  const tail = rest.slice(rest.indexOf(END))
  await expect(`${head}${mark}\n${tables()}\n${tail}`).toMatchFileSnapshot(page)
})
