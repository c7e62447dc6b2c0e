// @module-tag soak/everyday
// A backup of the store's database is restored while the application runs.
import { expect } from 'vitest'
import { requires } from '../servers/programs.js'
import { type Deployment, defineEventTests } from './deployment.js'
import { copyMysql, runProgram } from './dumps.js'
import { selectStores } from './stores.js'

requires('pg_dump', 'psql')

/** Dumps the database, restores the dump over it, and returns the restore's error output. */
async function dumpAndRestore({ scenario, storeServer, servers }: Deployment): Promise<string> {
  if (scenario.store === 'mysql') return await copyMysql(storeServer, storeServer, '--insert-ignore')

  const { url } = servers.postgres
  const { stdout: backup } = await runProgram('pg_dump', ['--clean', '--if-exists', url])
  // The pause before the first COPY simulates the time that a large table takes to load.
  return (await runProgram('psql', ['-X', '-q', url], backup.replace(/^COPY /m, 'select pg_sleep(2);\nCOPY '))).stderr
}

defineEventTests(
  'restored-backup',
  'a backup restores without errors while the application runs, and work resumes',
  selectStores(['postgres'], ['mysql']),
  async (deployment) => {
    await deployment.startTwo()

    await deployment.runUnsafeStep(async () => {
      const restoreErrors = await dumpAndRestore(deployment)
      expect(restoreErrors).toBe('')
    })
  },
)
