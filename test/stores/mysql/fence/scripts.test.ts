// Strings of several statements inside `fence.transaction`, on a pool of mysql2 with `multipleStatements`.
import { beforeAll } from 'vitest'
import { mysqlFence } from '../../../../src/stores/mysql/index.js'
import { makeUniqueGrant } from '../../shared/sql/lock-waits.js'
import { defineSampleTests, defineScriptTests } from '../../shared/sql/script-cases.js'
import { MysqlFixture } from '../harness.js'

const fixture = MysqlFixture.forSuite()
const fence = mysqlFence()
const createPool = () => fixture.createPool({ multipleStatements: true, connectionLimit: 1 })

beforeAll(async () => {
  await fixture.sharedPool.query('CREATE TABLE notes (id VARCHAR(64) PRIMARY KEY)')
})

const hasNote = async (id: string) =>
  ((await fixture.sharedPool.query('SELECT 1 FROM notes WHERE id = ?', [id]))[0] as unknown[]).length > 0

defineScriptTests('mysql', (sql) => fence.transaction(createPool(), makeUniqueGrant(), (tx) => tx.query(sql)), hasNote)
defineSampleTests('mysql', () => createPool().getConnection())
