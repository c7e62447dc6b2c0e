// Measures the size of a library: that of its package, and what its Redis lock adds to an application's bundle.
import { execFileSync } from 'node:child_process'
import { readdirSync, statSync } from 'node:fs'
import { join, sep } from 'node:path'
import { fileURLToPath } from 'node:url'
import { build } from 'esbuild'
import type { Size } from './results.js'

const ROOT = fileURLToPath(new URL('../..', import.meta.url))
const PEERS = join(ROOT, 'bench/peers')

/** What an application imports from each library for a lock on one Redis. */
const LOCK_IMPORTS: Record<string, string> = {
  holdfast: "export { createLeases } from 'holdfast'; export { redisStore } from 'holdfast/redis'",
  redlock: "export { default } from 'redlock'",
  redlock5: "export { default } from 'redlock5'",
  '@sesamecare-oss/redlock': "export { Redlock } from '@sesamecare-oss/redlock'",
  'redis-semaphore': "export { Mutex } from 'redis-semaphore'",
  'redlock-universal': "export { createLock, IoredisAdapter } from 'redlock-universal'",
  '@verrou/core': "export { LockFactory } from '@verrou/core'; export { redisStore } from '@verrou/core/drivers/redis'",
}

export async function measureSize(name: string): Promise<Size> {
  const contents = LOCK_IMPORTS[name]
  if (contents === undefined) throw new Error(`LOCK_IMPORTS has no entry for ${name}`)

  const isOwn = name === 'holdfast'
  return {
    packageBytes: isOwn ? measureOwnPackage() : measurePeerPackage(name),
    bundleBytes: await measureBundle(contents, isOwn ? ROOT : PEERS),
  }
}

/** The size of a minified bundle with all dependencies but ioredis, which the application needs anyway. */
export async function measureBundle(contents: string, resolveDir: string): Promise<number> {
  const { outputFiles } = await build({
    stdin: { contents, resolveDir },
    bundle: true,
    minify: true,
    platform: 'node',
    format: 'esm',
    external: ['ioredis'],
    logLevel: 'error',
    write: false,
  })
  return outputFiles.reduce((bytes, file) => bytes + file.contents.length, 0)
}

/** The size of the files that npm would install for this checkout. */
function measureOwnPackage(): number {
  const output = execFileSync('npm', ['pack', '--dry-run', '--json', '--ignore-scripts'], {
    cwd: ROOT,
    encoding: 'utf8',
    maxBuffer: 2 ** 26,
  })
  const [, bytes] = /"unpackedSize": (\d+)/.exec(output) ?? []
  if (bytes === undefined) throw new Error('`npm pack` did not report the size of the package')
  return Number(bytes)
}

/** The size of the files that npm has installed for another library. */
function measurePeerPackage(name: string): number {
  const folder = join(PEERS, 'node_modules', name)
  const ownPaths = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter(
    (path) => !path.split(sep).includes('node_modules'),
  )
  const stats = ownPaths.map((path) => statSync(join(folder, path)))
  return stats.filter((stat) => stat.isFile()).reduce((bytes, { size }) => bytes + size, 0)
}
