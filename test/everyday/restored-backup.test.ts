// A backup of the store's database is restored while the application runs.
import { expect } from 'vitest'
import { requires } from '../servers/programs.js'
import { type Deployment, defineEventTests } from './deployment.js'
import { copyMysql, runProgram } from './dumps.js'
import { selectStores } from './stores.js'

requires('pg_dump', 'psql')

/** Returns the errors of the restore. */
async function dumpAndRestore({ scenario, storeServer, servers }: Deployment): Promise<string> {
  if (scenario.store === 'mysql') return await copyMysql(storeServer, storeServer, '--insert-ignore')
  const { url } = servers.postgres
  // The pause stands for the time that a large table takes to load.
  const { stdout: backup } = await runProgram('pg_dump', ['--clean', '--if-exists', url])
  return (await runProgram('psql', ['-X', '-q', url], backup.replace(/^COPY /m, 'select pg_sleep(2);\nCOPY '))).stderr
}

defineEventTests(
  'restored-backup',
  'the restore succeeds, and work resumes',
  selectStores(['postgres'], ['mysql']),
  async (deployment) => {
    await deployment.startTwo()
    await deployment.runUnsafeStep(async () => expect(await dumpAndRestore(deployment)).toBe(''))
  },
)
