// A backup of the store's database is restored while the application runs.
import { expect } from 'vitest'
import { requires } from '../servers/programs.js'
import { type Deployment, defineEventTests } from './deployment.js'
import { copyMysql, runProgram } from './dumps.js'
import { selectStores } from './stores.js'

requires('pg_dump', 'psql')

/** Returns the errors of the restore. */
async function dumpAndRestore({ scenario: scene, server, servers }: Deployment): Promise<string> {
  if (scene.store === 'mysql') return await copyMysql(server, server, '--insert-ignore')
  const { url } = servers.postgres
  // The pause stands for the time that a large table takes to load.
  const { stdout: backup } = await runProgram('pg_dump', ['--clean', '--if-exists', url])
  return (await runProgram('psql', ['-X', '-q', url], backup.replace(/^COPY /m, 'select pg_sleep(2);\nCOPY '))).stderr
}

defineEventTests(
  'restored-backup',
  'the restore succeeds, and work resumes',
  selectStores(['postgres'], ['mysql']),
  async (stage) => {
    await stage.startTwo()
    await stage.runUnsafeStep(async () => expect(await dumpAndRestore(stage)).toBe(''))
  },
)
