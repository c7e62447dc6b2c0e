// Generates random programs of transactions, as plain data. Every program is correct: it awaits all of its branches,
// and sends no write while a ROLLBACK is on its way.
import fc from 'fast-check'

export const VALUE_KINDS = ['number', 'list', 'date', 'bytes', 'json', 'instance', 'missing'] as const
export type ValueKind = (typeof VALUE_KINDS)[number]

export interface Statement {
  /** `append` changes every row and `delete` removes some, so the stored rows depend on the order. */
  readonly op: 'insert' | 'read' | 'append' | 'delete' | 'fail'
  /** How the client is called, such as with a promise, a callback or a stream. */
  readonly form: string
  readonly kind: ValueKind
}

export type Step =
  | Statement
  | { readonly op: 'pause' | 'admit' }
  | { readonly op: 'parallel'; readonly branches: readonly (readonly Step[])[] }
  | { readonly op: 'savepoint'; readonly isUndone: boolean; readonly steps: readonly Step[] }

export interface Transaction {
  readonly steps: readonly Step[]
  readonly end: 'commit' | 'rollback'
  /** These two lists are sent in the same tick as the end. */
  readonly beforeEnd: readonly Statement[]
  readonly behindEnd: readonly Statement[]
  /** Sent once the end has been awaited, unless the connection was released with the end. */
  readonly afterEnd: readonly Statement[]
  readonly releasesEarly: boolean
}

export type Program = readonly Transaction[]

const MAX_DEPTH = 2

const listOf = <T>(item: fc.Arbitrary<T>, minLength: number, maxLength: number): fc.Arbitrary<T[]> =>
  fc.array(item, { minLength, maxLength })

export function arbitraryProgram(forms: readonly string[], kinds: readonly ValueKind[]): fc.Arbitrary<Program> {
  const statement: fc.Arbitrary<Statement> = fc.record({
    op: fc.constantFrom('insert', 'insert', 'insert', 'read', 'append', 'delete', 'fail'),
    form: fc.constantFrom(...forms),
    kind: fc.constantFrom(...kinds),
  })
  const parallel = (branch: fc.Arbitrary<Step[]>, maxBranches: number): fc.Arbitrary<Step> =>
    fc.record({ op: fc.constant('parallel'), branches: listOf(branch, 2, maxBranches) })
  const burst = parallel(listOf(statement, 1, 1), 5)

  function step(depth: number, isAlone: boolean): fc.Arbitrary<Step> {
    if (depth > MAX_DEPTH) return statement
    const branches = parallel(listOf(step(depth + 1, false), 1, 3), 3)
    const steps = [statement, statement, burst, burst, branches, fc.constant<Step>({ op: 'pause' })]
    if (!isAlone) return fc.oneof(...steps)

    // A savepoint or a second `admit` needs the connection to itself.
    const inner = listOf(step(depth + 1, true), 1, 2)
    const savepoint = fc.record({ op: fc.constant('savepoint'), isUndone: fc.boolean(), steps: inner })
    return fc.oneof(...steps, savepoint, fc.constant<Step>({ op: 'admit' }))
  }

  const transaction = fc.record({
    steps: listOf(step(1, true), 1, 3),
    end: fc.constantFrom('commit', 'commit', 'rollback'),
    beforeEnd: listOf(statement, 0, 2),
    behindEnd: listOf(statement, 0, 1),
    afterEnd: listOf(statement, 0, 1),
    releasesEarly: fc.constantFrom(false, false, false, true),
  })
  return listOf(transaction, 1, 2)
}

/** Objects that a program reuses, and changes after each call. A statement that is held back stores a later value. */
export function createChangingValues(): { of(kind: ValueKind): unknown[]; change(): void } {
  class Money {
    cents = 1
    toSqlString = (): string => String(this.cents)
    toPostgres = (): string => String(this.cents)
  }
  const [date, list, json, bytes, instance] = [new Date(2027, 0, 1), [1], { n: 1 }, Buffer.from([1]), new Money()]
  let number = 1

  return {
    of: (kind) => (kind === 'list' ? list : [{ number, date, bytes, json, instance, missing: undefined }[kind]]),
    change() {
      number++
      date.setDate(date.getDate() + 1)
      list[0] = json.n = bytes[0] = instance.cents = number
    },
  }
}
