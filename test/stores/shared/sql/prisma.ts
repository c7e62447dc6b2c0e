// The Prisma clients of test/clients as tests use them, and a nested write on their models `calls` and `writes`.

// biome-ignore lint/suspicious/noExplicitAny: the generated clients are compiled separately, in test/clients
export type Prisma = any

export const PRISMA_VERSIONS = ['Prisma', 'Prisma 7'] as const

const COLUMNS = 'resource int, token int, part int'
const CALLS = 'create table calls (token int primary key)'

export const NESTED_WRITE_TABLES = {
  postgres: [CALLS, `create table writes (id serial primary key, ${COLUMNS}, xid bigint default txid_current())`],
  mysql: [CALLS, `create table writes (id int auto_increment primary key, ${COLUMNS})`],
}

/** One call that inserts a row of `calls`, and then the parts 1, 2 and 3 with separate statements. */
export async function runNestedWrite(tx: Prisma, token: number, resource = 0): Promise<void> {
  const connectOrCreate = [1, 2, 3].map((part) => ({ where: { id: -part }, create: { resource, part } }))
  await tx.calls.create({ data: { token, writes: { connectOrCreate } } })
}
