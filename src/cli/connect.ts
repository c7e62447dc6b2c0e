// Chooses the store and connects to it. The default is a SQLite file in the user's state directory.
import { existsSync, mkdirSync } from 'node:fs'
import { dirname } from 'node:path'
import { systemClock } from '../core/clock.js'
import { warn } from '../core/warnings.js'
import { configFiles, readConfig } from './config.js'
import { CliError, EXIT } from './exit.js'
import { openStoreUrl } from './stores/index.js'
import type { OpenOptions, StoreConnection } from './stores/scheme.js'
import { defaultStorePath, pathToSqliteUrl, sqliteUrlToPath } from './stores/sqlite/url.js'
import { silenceUrlWarnings } from './stores/url-warnings.js'
import { log } from './text.js'

export interface StoreChoice {
  readonly url: string
  readonly isDefault: boolean
  /** The configuration file that the URL comes from. */
  readonly file?: string
}

export function chooseStore(
  storeFlag: string | undefined,
  env: NodeJS.ProcessEnv = process.env,
  files: readonly string[] = configFiles(),
): StoreChoice {
  if (storeFlag !== undefined) return { url: storeFlag, isDefault: false }

  // Lines of env files can end with a space or a carriage return.
  const envUrl = env.HOLDFAST_STORE?.trim()
  if (envUrl) return { url: envUrl, isDefault: false }

  const configured = readConfig(files)
  if (envUrl === '') warnOfEmptyVariable(configured?.file)
  if (configured !== undefined) return { ...configured, isDefault: false }
  return { url: pathToSqliteUrl(defaultStorePath(env)), isDefault: true }
}

/**
 * An empty HOLDFAST_STORE usually means that a secret is missing. The command then falls back to another store, which
 * the other machines may not be using.
 */
function warnOfEmptyVariable(file: string | undefined): void {
  const fallback = file === undefined ? 'a local SQLite file, which other machines do not see' : `the store in ${file}`
  warn(systemClock, {
    code: 'HOLDFAST_EMPTY_STORE',
    summary: `HOLDFAST_STORE is empty, so this command uses ${fallback}`,
    nextStep: "Set the variable to the store's URL, or unset it",
  })
}

export async function connect(
  { url, isDefault, file }: StoreChoice,
  { reads = false, forDoctor = false }: OpenOptions & { forDoctor?: boolean } = {},
): Promise<StoreConnection> {
  if (isDefault && !reads) makeFolder(dirname(sqliteUrlToPath(url)))
  const connection = await openStoreUrl(url, { reads }).catch((cause: unknown) => {
    if (file === undefined || !(cause instanceof CliError)) throw cause
    throw new CliError(cause.exitCode, `${file}: ${cause.message}`, { cause })
  })

  try {
    const doctorConnectsItself = forDoctor && connection.doctorWhenDown
    if (!doctorConnectsItself) await connection.ready?.()
    return connection
  } catch (error) {
    await connection.store.close()
    throw error
  }
}

/**
 * Prints the path of the default file on stderr, because other machines do not see that file. Cron mails every line, so
 * `--quiet` hides the path of an existing file, unless the command keeps running.
 */
export async function connectAs(
  flags: { store?: string; quiet?: boolean },
  { keepsRunning = false, ...options }: OpenOptions & { keepsRunning?: boolean } = {},
): Promise<StoreConnection> {
  if (flags.quiet) silenceUrlWarnings()
  const choice = chooseStore(flags.store)
  const shouldLogPath = choice.isDefault && (!flags.quiet || keepsRunning || !existsSync(sqliteUrlToPath(choice.url)))
  const connection = await connect(choice, options)
  if (shouldLogPath) log(`using ${connection.shown} (choose another store with --store or HOLDFAST_STORE)`)
  return connection
}

function makeFolder(folder: string): void {
  try {
    mkdirSync(folder, { recursive: true, mode: 0o700 })
  } catch (cause) {
    const message = `cannot create the directory ${folder} for leases (${(cause as NodeJS.ErrnoException).code}): choose a store with --store or HOLDFAST_STORE`
    throw new CliError(EXIT.unavailable, message, { cause })
  }
}
