// Reads the store's URL from a configuration file, so that a crontab line needs no environment variable.
import { lstatSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { usageError } from './exit.js'
import { homeDirectory } from './stores/sqlite/url.js'
import { quote } from './text.js'

const EXAMPLE = '{ "store": "postgres://user:password@host/database" }'
/** A SQLite URL, alone or as a node of a quorum, whose path does not begin with "/", "~" or a drive letter. */
const RELATIVE_SQLITE_URL = /(^|^quorum:|,)(sqlite|file):(?![/~]|[a-z]:)/i

/** XDG_CONFIG_HOME is ignored: cron does not set it, and a cron job must find the same store as the user's shell. */
export function configFiles(): string[] {
  const home = homeDirectory()
  return [...(home === undefined ? [] : [join(home, '.config', 'holdfast.json')]), '/etc/holdfast.json']
}

/**
 * Reads the first file that exists. If that file is unusable, throws a usage error instead of trying the next file. The
 * next file could name another store, and this machine would then run a job at the same time as the other machines.
 */
export function readConfig(files: readonly string[]): { url: string; file: string } | undefined {
  const file = files.find(exists)
  if (file === undefined) return undefined

  const config = parseJson(file, readText(file))
  const isObject = typeof config === 'object' && config !== null && !Array.isArray(config)
  const { store, ...others }: { store?: unknown } = isObject ? config : {}
  const [unknownSetting] = Object.keys(others)
  if (unknownSetting !== undefined)
    throw usageError(`${file} has the unknown setting ${quote(unknownSetting)}; expected ${EXAMPLE}`)

  const url = typeof store === 'string' ? store.trim() : ''
  if (url === '') throw usageError(`${file} has no "store" URL; expected ${EXAMPLE}`)
  if (RELATIVE_SQLITE_URL.test(url))
    throw usageError(`${file} needs an absolute sqlite: path, because a relative one depends on the working directory`)
  return { url, file }
}

/**
 * Unlike `existsSync`, returns true for a broken symbolic link. A link to a secret that is not mounted must cause an
 * error, and must not be skipped.
 */
function exists(file: string): boolean {
  try {
    lstatSync(file)
    return true
  } catch {
    return false
  }
}

function readText(file: string): string {
  try {
    const bytes = readFileSync(file)
    // Windows tools write a byte order mark, which TextDecoder removes, and PowerShell writes UTF-16.
    return new TextDecoder(bytes[0] === 0xff && bytes[1] === 0xfe ? 'utf-16le' : 'utf-8').decode(bytes)
  } catch (error) {
    throw usageError(
      `${file} cannot be read (${(error as NodeJS.ErrnoException).code}): check the file and its permissions`,
    )
  }
}

function parseJson(file: string, text: string): unknown {
  if (text.trim() === '') throw usageError(`${file} is empty; expected ${EXAMPLE}`)
  try {
    return JSON.parse(text)
  } catch (error) {
    // The parser's message can quote the text, including a password, so only its position is used.
    const position = /at position (\d+)/.exec((error as Error).message)?.[1]
    const line = position === undefined ? '' : ` (line ${text.slice(0, Number(position)).split('\n').length})`
    throw usageError(`${file} is not valid JSON${line}; expected ${EXAMPLE}`)
  }
}
