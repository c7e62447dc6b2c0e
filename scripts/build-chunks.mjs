// Bundles the compiled modules into the entries and their shared chunks, because Node loads a few large files much
// faster than hundreds of small ones. Each module is in one chunk, so all entries share its state. Nothing is minified.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { build } from 'esbuild'

/** The programs that the command starts by their paths. */
const FORKED = ['cli/run/watchdog.js', 'cli/demo/client.js', 'cli/demo/database.js', 'cli/ui/demo-process.js']

/**
 * Features that are used without the rest of their entry. As entries, they get chunks of their own: an application's
 * bundler drops an unused chunk, but not what a chunk in use computes at its top level, such as a store's SQL or Lua.
 */
const APART = [
  'idempotency/fingerprint.js',
  'stores/mysql/idempotency/records.js',
  'stores/mysql/fence/fence.js',
  'stores/mysql/changes/changes.js',
  'stores/redis/idempotency/records.js',
  'stores/redis/fence/fence.js',
  'stores/redis/leases/store.js',
  'stores/sqlite/fence/fence.js',
]

export async function buildChunks(root, modules) {
  const { exports, bin } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  const entries = [...Object.values(exports).map((entry) => entry.default ?? entry), `./${bin.holdfast}`]
    .filter((path) => path.startsWith('./dist/'))
    .map((path) => path.slice('./dist/'.length))
  await build({
    absWorkingDir: modules,
    entryPoints: [...entries, ...FORKED, ...APART],
    outbase: '.',
    outdir: join(root, 'dist'),
    chunkNames: 'chunks/[name]-[hash]',
    bundle: true,
    splitting: true,
    packages: 'external',
    format: 'esm',
    platform: 'node',
  })
}
