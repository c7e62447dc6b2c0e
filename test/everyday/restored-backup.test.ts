// A backup of the store's database is restored while the application runs.
import { expect } from 'vitest'
import { requires } from '../servers/programs.js'
import { copyMysql, run } from './dumps.js'
import { everyday, type Stage } from './stage.js'
import { storesOf } from './stores.js'

requires('pg_dump', 'psql')

/** Returns the errors of the restore. */
async function dumpAndRestore({ scene, server, servers }: Stage): Promise<string> {
  if (scene.store === 'mysql') return await copyMysql(server, server, '--insert-ignore')
  const { url } = servers.postgres
  // The pause stands for the time that a large table takes to load.
  const { stdout: backup } = await run('pg_dump', ['--clean', '--if-exists', url])
  return (await run('psql', ['-X', '-q', url], backup.replace(/^COPY /m, 'select pg_sleep(2);\nCOPY '))).stderr
}

everyday(
  'restored-backup',
  'the restore succeeds, and work resumes',
  storesOf(['postgres'], ['mysql']),
  async (stage) => {
    await stage.startTwo()
    await stage.whileUnsafe(async () => expect(await dumpAndRestore(stage)).toBe(''))
  },
)
