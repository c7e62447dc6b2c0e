// Lists the programs that tests start, and finds them on this machine.
import { spawnSync } from 'node:child_process'
import { existsSync, readdirSync, realpathSync, statSync } from 'node:fs'
import { basename, delimiter, dirname, join } from 'node:path'
import { fileURLToPath } from 'node:url'

/** Where a program is found, and which packages provide it. */
export interface Program {
  /** The Debian and Ubuntu package. */
  readonly apt?: string
  /** The conda-forge package. */
  readonly conda?: string
  /** The major version that the program must have. It is always installed from conda-forge, into its own folder. */
  readonly major?: number
  /** The Homebrew formula. */
  readonly brew?: string
  /** An environment variable that holds the program's path or folder. If it is set, no other place is searched. */
  readonly variable?: string
  /** A program that must be of the same version. Only that program's folder is searched. */
  readonly beside?: string
  /** The file's name, if it differs from the name in the table. */
  readonly file?: string
  /** Whether only the Linux version of the program is usable. */
  readonly linuxOnly?: boolean
}

/** The major versions on which CI runs all its parts except `default`. */
export const CI_MAJORS = { node: 24, postgres: 18, redis: 8 } as const

const POSTGRES = { apt: 'postgresql', conda: 'postgresql', brew: 'postgresql' }
const MARIADB = { apt: 'mariadb-server', brew: 'mariadb' }
const REDIS = { conda: 'redis-server', brew: 'redis' }
const ETCD = { conda: 'etcd', brew: 'etcd' }
const PROMETHEUS = { apt: 'prometheus', brew: 'prometheus' }

const TABLE = {
  postgres: { ...POSTGRES, variable: 'HOLDFAST_POSTGRES' },
  initdb: { ...POSTGRES, beside: 'postgres' },
  pg_basebackup: { ...POSTGRES, beside: 'postgres' },
  pg_dump: { ...POSTGRES, beside: 'postgres' },
  pg_restore: { ...POSTGRES, beside: 'postgres' },
  psql: POSTGRES,
  'ci-postgres': { conda: 'postgresql', file: 'postgres', major: CI_MAJORS.postgres },
  'older-postgres': { conda: 'postgresql', file: 'postgres', major: 15 },
  pgbouncer: { apt: 'pgbouncer', brew: 'pgbouncer' },
  pgpool: { apt: 'pgpool2', brew: 'pgpool-ii' },
  mariadbd: MARIADB,
  mariadb: MARIADB,
  'mariadb-dump': MARIADB,
  'mariadb-install-db': MARIADB,
  mysqld: { conda: 'mysql-server', variable: 'HOLDFAST_MYSQLD' },
  mongod: { conda: 'mongodb', variable: 'HOLDFAST_MONGOD' },
  mongos: { conda: 'mongodb', beside: 'mongod' },
  'redis-server': { ...REDIS, apt: 'redis-server' },
  'redis-sentinel': { ...REDIS, apt: 'redis-sentinel' },
  'redis-cli': { ...REDIS, apt: 'redis-tools' },
  'ci-redis': { conda: 'redis-server', file: 'redis-server', major: CI_MAJORS.redis },
  'valkey-server': { conda: 'valkey-server' },
  etcd: { ...ETCD, apt: 'etcd-server' },
  etcdctl: { ...ETCD, apt: 'etcd-client' },
  'nats-server': { apt: 'nats-server', brew: 'nats-server' },
  'kube-apiserver': { conda: 'kubernetes-server' },
  chromium: { apt: 'chromium', variable: 'HOLDFAST_CHROMIUM' },
  nginx: { apt: 'nginx-light', brew: 'nginx' },
  prometheus: PROMETHEUS,
  promtool: PROMETHEUS,
  openssl: { apt: 'openssl', conda: 'openssl', brew: 'openssl' },
  ps: { apt: 'procps' },
  rsync: { apt: 'rsync' },
  faketime: { apt: 'faketime', file: 'libfaketimeMT.so.1', linuxOnly: true },
  prlimit: { apt: 'util-linux', linuxOnly: true },
  setpriv: { apt: 'util-linux', linuxOnly: true },
  script: { apt: 'bsdutils', linuxOnly: true },
  'g++': { apt: 'g++' },
  make: { apt: 'make' },
  python3: { apt: 'python3' },
} satisfies Record<string, Program>

export type ProgramName = keyof typeof TABLE

/**
 * The programs that `npm test -- --full` installs if they are missing. For `faketime`, the file is the library to
 * preload.
 */
export const PROGRAMS: Readonly<Record<ProgramName, Program>> = TABLE

/** The programs of the tests that `npm test` runs by default. It installs no others. */
export const ESSENTIAL_PROGRAMS: readonly ProgramName[] = [
  'postgres',
  'initdb',
  'mariadbd',
  'mariadb-install-db',
  'mongod',
  'redis-server',
  'redis-sentinel',
  'redis-cli',
  'etcd',
  'nats-server',
  'kube-apiserver',
  'openssl',
  'ps',
]

/** The git-ignored folder into which `npm test` installs conda-forge packages. */
export const CONDA_FOLDER: string = fileURLToPath(new URL('../../.cache/conda', import.meta.url))

/** Root installs elsewhere, because it runs Postgres as `nobody`, a user that cannot enter root's home. */
const VERSIONS_FOLDER = process.getuid?.() === 0 ? '/var/cache/holdfast-tests' : join(CONDA_FOLDER, '../versions')

/** The folder into which one version of a package is installed. */
export const versionFolder = (name: string, version: number | string): string =>
  join(VERSIONS_FOLDER, `${name}-${version}`)

/** The requirements that a test can have besides programs. */
const CONDITIONS = {
  root: (): boolean => process.getuid?.() === 0,
  linux: (): boolean => process.platform === 'linux',
  namespaces: (): boolean => spawnSync('unshare', ['--map-root-user', '--mount', 'true']).status === 0,
  '/dev/full': (): boolean => existsSync('/dev/full'),
}

export type Requirement = ProgramName | keyof typeof CONDITIONS

/** Returns a program's path, or undefined. Names in HOLDFAST_TEST_WITHOUT, separated by commas, count as missing. */
export function findProgram(name: ProgramName): string | undefined {
  const { variable, beside, conda = name, major, file = name, linuxOnly = false } = PROGRAMS[name]
  if (process.env.HOLDFAST_TEST_WITHOUT?.split(',').includes(name)) return undefined
  if (linuxOnly && process.platform !== 'linux') return undefined

  if (major !== undefined) return [join(versionFolder(conda, major), 'bin', file)].find(isFile)

  const configuredPath = variable === undefined ? undefined : process.env[variable]
  if (configuredPath) return [configuredPath, join(configuredPath, file)].find(isFile)

  if (beside !== undefined) {
    const siblingPath = findProgram(beside as ProgramName)
    return siblingPath === undefined ? undefined : [join(dirname(realpathSync(siblingPath)), file)].find(isFile)
  }

  for (const folder of searchedFolders()) {
    const path = join(folder, file)
    if (isFile(path) && !(name === 'mysqld' && isMariadb(path))) return path
  }
  return undefined
}

/** Returns a program's path. If the program is missing, it throws the same error as `requires`. */
export function programPath(name: ProgramName): string {
  const path = findProgram(name)
  if (path === undefined) throw missingRequirementError(name)
  return path
}

/** Returns the path of one major version of a program, whichever version the other tests use. */
export function programPathForMajor(file: ProgramName, major: number): string {
  const names = Object.keys(PROGRAMS) as ProgramName[]
  const name = names.find((name) => PROGRAMS[name].file === file && PROGRAMS[name].major === major)
  if (name === undefined) throw new Error(`test/servers/programs.ts does not list ${file} ${major}`)
  return programPath(name)
}

/** Returns the version that a program prints, such as "18.1". */
export function readProgramVersion(path: string): string | undefined {
  const output = spawnSync(path, ['--version'], { encoding: 'utf8' }).stdout ?? ''
  return /\d+(\.\d+)+/.exec(output.replace(/^\/\S+/, ''))?.[0] // MySQL first prints its own path.
}

/**
 * Throws if a requirement is missing. Call it in a test, in a hook or at the top of a file.
 * The test runner turns that error into a skip of the test, suite or file. With CI set, the error stays a failure.
 */
export function requires(...requirements: Requirement[]): void {
  for (const name of requirements) {
    if (isProgram(name) ? findProgram(name) === undefined : !CONDITIONS[name]()) throw missingRequirementError(name)
  }
}

export function isProgram(name: Requirement): name is ProgramName {
  return name in PROGRAMS
}

/** Returns the requirement that a message of `requires` or `programPath` names, or undefined for any other text. */
export function parseMissingRequirement(message: string): Requirement | undefined {
  return /this machine lacks "([\w/+.-]+)"/.exec(message)?.[1] as Requirement | undefined
}

function missingRequirementError(name: Requirement): Error {
  return new Error(`this machine lacks "${name}"; "npm test -- programs" installs what it can`)
}

/** The conda-forge folder comes last, so that its programs never hide those of the machine. */
function* searchedFolders(): Generator<string> {
  yield* (process.env.PATH ?? '').split(delimiter).filter(Boolean)
  const bindir = spawnSync('pg_config', ['--bindir'], { encoding: 'utf8' }).stdout?.trim()
  if (bindir) yield bindir
  yield* ['/usr/sbin', '/usr/local/sbin']
  yield* foldersIn('/usr/lib/postgresql', /^\d/, 'bin')
  yield* foldersIn('/usr/lib', /-linux-/, 'faketime')
  for (const homebrew of ['/opt/homebrew', '/usr/local']) {
    yield* [join(homebrew, 'bin'), join(homebrew, 'sbin')]
    yield* foldersIn(join(homebrew, 'opt'), /^(postgresql|mysql|mariadb)(@|$)/, 'bin')
  }
  yield join(CONDA_FOLDER, 'bin')
}

/** Returns `parent/NAME/child` for each name that matches, the highest version first. */
function foldersIn(parent: string, pattern: RegExp, child: string): string[] {
  return (existsSync(parent) ? readdirSync(parent) : [])
    .filter((name) => pattern.test(name))
    .sort((a, b) => b.localeCompare(a, 'en', { numeric: true }))
    .map((name) => join(parent, name, child))
}

function isFile(path: string): boolean {
  try {
    return statSync(path).isFile()
  } catch {
    return false // The path is missing, or leads through a folder that this user cannot read.
  }
}

/** MariaDB installs `mysqld` as a link to its own server. */
function isMariadb(path: string): boolean {
  return basename(realpathSync(path)).startsWith('mariadb')
}
