// A backup of the store's database is restored while the application runs.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { expect } from 'vitest'
import { type ProgramName, programPath, requires } from '../servers/programs.js'
import { everyday, type Stage } from './stage.js'
import { storesOf } from './stores.js'

requires('pg_dump', 'psql')

async function run(program: ProgramName, args: string[], input = ''): Promise<{ stdout: string; stderr: string }> {
  const running = promisify(execFile)(programPath(program), args, { maxBuffer: 2 ** 28 })
  running.child.stdin?.on('error', () => {}).end(input)
  return await running
}

/** Returns the errors of the restore. */
async function dumpAndRestore({ scene, server, servers }: Stage): Promise<string> {
  if (scene.store === 'mysql') {
    const login = ['--no-defaults', '-h127.0.0.1', `-P${server.port}`, '-uroot', 'app']
    return (await run('mariadb', login, (await run('mariadb-dump', login)).stdout)).stderr
  }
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
