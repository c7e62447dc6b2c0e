// The tests of strings of several statements inside `fence.transaction` that run for each SQL driver.
import { expect, it } from 'vitest'
import type { ScriptDialect } from '../../../../src/stores/shared/sql/guard/scripts.js'
import { insertNoteSql, uniqueName } from './lock-waits.js'
import { ENDING_SCRIPTS, HARMLESS_SCRIPTS } from './script-samples.js'

export const SCRIPT_REFUSAL = 'remove its begin, commit and rollback'

/** Tells whether the server's version has the syntax of a sample. */
type SyntaxCheck = (sql: string) => Promise<boolean>

/** `sendFenced` sends its argument as the only statement of a `fence.transaction`. */
export function defineScriptTests(
  dialect: ScriptDialect,
  sendFenced: (sql: string) => Promise<unknown>,
  hasNote: (id: string) => Promise<boolean>,
  hasSyntax: SyntaxCheck = async () => true,
): void {
  it('a script with begin and commit is rejected before it stores anything, and works without them', async () => {
    const id = uniqueName()

    await expect(sendFenced(`begin; ${insertNoteSql(id)}; commit;`)).rejects.toThrow(SCRIPT_REFUSAL)
    await expect(sendFenced(`${insertNoteSql(id)}; commit;`)).rejects.toThrow(SCRIPT_REFUSAL)
    expect(await hasNote(id)).toBe(false)

    await sendFenced(`select 1; ${insertNoteSql(id)};`)
    expect(await hasNote(id)).toBe(true)
  })

  it.for(HARMLESS_SCRIPTS[dialect])(
    'a script that only mentions a transaction command commits: %j',
    async (sql, { skip }) => {
      skip(!(await hasSyntax(sql)), 'the server is too old for this syntax')
      const id = uniqueName()

      await sendFenced(`${insertNoteSql(id)}; ${sql}`)

      expect(await hasNote(id)).toBe(true)
    },
  )
}

/** Checks the samples themselves, on a connection without a guard. */
export function defineSampleTests(
  dialect: ScriptDialect,
  connect: () => Promise<{ query(sql: string): Promise<unknown> }>,
  hasSyntax: SyntaxCheck = async () => true,
): void {
  it('the server ends its transaction at exactly the samples that are listed as ending it', async () => {
    const connection = await connect()
    // A savepoint ends with its transaction.
    async function endsTransaction(sql: string): Promise<boolean> {
      await connection.query('begin; savepoint sample')
      await connection.query(sql)
      const [release] = await Promise.allSettled([connection.query('release savepoint sample')])
      await connection.query('rollback')
      return release.status === 'rejected'
    }

    for (const sql of ENDING_SCRIPTS[dialect])
      if (await hasSyntax(sql)) expect(await endsTransaction(sql), sql).toBe(true)
    for (const sql of HARMLESS_SCRIPTS[dialect])
      if (await hasSyntax(sql)) expect(await endsTransaction(sql), sql).toBe(false)
  })
}
