// `doctor` on MySQL and MariaDB: checks the settings that a session of this user gets, and the user's privileges.
//
// A `finding` gets the first rating that applies. docs/guarantees.md defines the guarantees' ids, such as G1 and
// holdSurvives.
import type { Pool, RowDataPacket } from 'mysql2/promise'
import { systemClock } from '../../../core/clock.js'
import { inspectChangeLog } from '../../../stores/mysql/changes/catalog.js'
import { inspectTableAndMarker } from '../../../stores/mysql/driver/catalog.js'
import { errorCodeOf, SwitchedDatabaseError } from '../../../stores/mysql/driver/failure.js'
import { MysqlDriver } from '../../../stores/mysql/driver/mysql2.js'
import { buildNames } from '../../../stores/mysql/driver/names.js'
import type { MysqlNames, MysqlStore } from '../../../stores/mysql/index.js'
import { MYSQL_REFUSALS } from '../../../stores/mysql/leases/refusal.js'
import { EXECUTE_DENIED, inspectLeaseTables } from '../../../stores/mysql/leases/schema.js'
import type { Executor } from '../../../stores/shared/sql/driver.js'
import { type ClockReading, measureServerClock } from '../../doctor/clock.js'
import { clockFinding, roundTripFinding } from '../../doctor/clock-findings.js'
import { type Finding, finding, isVersionOlder, note, problem, warning } from '../../doctor/finding.js'
import { acquireAndWithdrawTestLease, permissionsFinding } from '../../doctor/permissions.js'
import { createCatalogExecutor, tablesFinding } from '../sql-doctor.js'
import { changeLogFinding } from './doctor-changes.js'
import { replicationFindings } from './doctor-replication.js'
import { proceduresFinding } from './doctor-routines.js'

type Settings = ReadonlyMap<string, string>

const WAIT_TIMEOUT_SECONDS_MIN = 30
const STATEMENT_TIMEOUT_SECONDS_MIN = 1

export async function diagnoseMysql(pool: Pool, store: MysqlStore, names: MysqlNames): Promise<Finding[]> {
  const settings = await readVariables(pool, 'SHOW VARIABLES')
  const status = await readVariables(pool, 'SHOW GLOBAL STATUS')
  const clock = await measureMysqlClock(pool)
  const readOnly = readOnlyFindings(settings)
  const isReadOnly = readOnly.some(({ level }) => level === 'problem')

  return [
    versionFinding(settings),
    ...readOnly,
    ...(await installationFindings(pool, store, names, settings, isReadOnly)),
    isolationFinding(settings),
    finding('sql_mode', settings.get('sql_mode') || 'none'),
    finding('time_zone', `${settings.get('time_zone')} (${settings.get('system_time_zone')})`),
    commitFinding(settings),
    ...binaryLogFindings(settings),
    ...replicationFindings(settings, status),
    ...timeoutFindings(settings),
    clockFinding(clock),
    roundTripFinding(clock),
  ].filter((row) => row !== undefined)
}

function readOnlyFindings(settings: Settings): Finding[] {
  // MariaDB 12 has several values besides ON.
  const readOnly = settings.get('read_only') ?? 'OFF'
  const findings = [finding('read_only', readOnly, ['G1'], readOnly !== 'OFF' && problem(MYSQL_REFUSALS.readOnly))]

  // MariaDB before 11.1 has only the second name.
  if ((settings.get('transaction_read_only') ?? settings.get('tx_read_only')) === 'ON')
    findings.push(finding('transaction_read_only', 'ON', ['G1'], problem(MYSQL_REFUSALS.readOnlySession)))
  return findings
}

async function installationFindings(
  pool: Pool,
  store: MysqlStore,
  names: MysqlNames,
  settings: Settings,
  isReadOnly: boolean,
): Promise<(Finding | undefined)[]> {
  const catalog = createCatalogExecutor(new MysqlDriver(pool, systemClock, { database: names.database }))
  let inspection: Awaited<ReturnType<typeof inspectTables>>
  try {
    inspection = await inspectTables(catalog, names)
  } catch (error) {
    if (!(error instanceof SwitchedDatabaseError)) throw error
    const advice = `${error.message}. For the CLI, add ?holdfast.database=NAME to the URL`
    return [finding('database', 'switched on connecting, as by init_connect or a proxy', ['G1'], problem(advice))]
  }

  const { tables, hasLeaseTables } = inspection
  return [
    tables,
    hasLeaseTables ? await proceduresFinding(catalog, names, isMariaDB(settings) ? 'mariadb' : 'mysql') : undefined,
    await changeLogFinding(pool, names.database),
    isReadOnly ? undefined : await privilegesFinding(pool, store, names, hasLeaseTables),
  ]
}

async function readVariables(pool: Pool, sql: string): Promise<Settings> {
  const [rows] = await pool.query<RowDataPacket[]>(sql)
  return new Map(rows.map((row) => [String(row.Variable_name), String(row.Value)]))
}

export const measureMysqlClock = (pool: Pool): Promise<ClockReading> =>
  measureServerClock(async () => {
    const [[row]] = await pool.query<RowDataPacket[]>(
      // The random value keeps a proxy from answering out of its cache.
      "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) DIV 1 AS us, ? AS asked",
      [crypto.randomUUID()],
    )
    return Number(row?.us) / 1000
  })

const isMariaDB = (settings: Settings) => /mariadb/i.test(settings.get('version') ?? '')

function versionFinding(settings: Settings): Finding {
  const version = settings.get('version') ?? 'unknown'
  const isMaria = isMariaDB(settings)
  return finding(
    'version',
    isMaria ? version : `MySQL ${version}`,
    [],
    isVersionOlder(version, isMaria ? '10.6' : '8.0') && problem('Holdfast needs MariaDB 10.6 or MySQL 8.0, or newer'),
  )
}

/**
 * Looks for missing tables, and repairs nothing. The tables of idempotency records, the fence and the change log are
 * looked up only under their default names.
 */
async function inspectTables(
  catalog: Executor,
  names: MysqlNames,
): Promise<{ tables: Finding; hasLeaseTables: boolean }> {
  const leases = await inspectLeaseTables(catalog, buildNames(names))
  const others = await Promise.allSettled([
    inspectTableAndMarker(catalog, names.database, 'holdfast_record'),
    inspectTableAndMarker(catalog, names.database, 'holdfast_fence'),
    inspectChangeLog(catalog, undefined, 'holdfast_changes'),
  ])
  // This user may lack the rights to inspect the tables of other features, so those failures are ignored.
  const otherStatuses = others.flatMap((other) => (other.status === 'fulfilled' ? [other.value] : []))
  const advice = 'Holdfast recreates them on next use; with migrate: false, run the SQL from `holdfast schema mysql`'
  return { tables: tablesFinding(leases, otherStatuses, advice), hasLeaseTables: leases.missing.length === 0 }
}

async function privilegesFinding(
  pool: Pool,
  store: MysqlStore,
  names: MysqlNames,
  hasLeaseTables: boolean,
): Promise<Finding> {
  const name = 'rights of this user'
  // MySQL cannot roll back CREATE TABLE, so `doctor` does not try it.
  if (!hasLeaseTables) {
    const neededPrivileges =
      'SELECT, INSERT, UPDATE, DELETE and EXECUTE on the database, plus CREATE, INDEX and CREATE ROUTINE to create the tables on first use'
    // Only a warning, because EXECUTE can still be granted on each procedure. By default, its creator gets it.
    const advice = `grant ${neededPrivileges}. Ignore this if the user will get EXECUTE on each procedure, from a migration or by calling install()`
    const lacksExecute = await isExecuteDenied(pool, names)
    if (lacksExecute) return finding(name, 'insufficient: EXECUTE is missing', ['G1'], warning(advice))
    return finding(name, 'unknown: there are no tables yet', ['G1'], note(`this user needs ${neededPrivileges}`))
  }

  return permissionsFinding(name, async () => {
    const key = Buffer.from(await acquireAndWithdrawTestLease(store))
    const { leases, ended } = buildNames(names)
    for (const table of [ended, leases]) await pool.query(`DELETE FROM ${table} WHERE lease_key = ?`, [key])
  })
}

/**
 * Calls a procedure only to see which error comes back. The server checks EXECUTE even if the procedure is missing. If
 * the procedure exists, it does not run, because the call lacks its arguments.
 */
const isExecuteDenied = (pool: Pool, names: MysqlNames): Promise<boolean> =>
  pool.query(`CALL ${buildNames(names).procedureName('acquire')}()`).then(
    () => false,
    (error: unknown) => errorCodeOf(error) === EXECUTE_DENIED,
  )

/**
 * The session's isolation level does not affect leases, because the store sets its own level. It applies to the
 * application's transactions, in which fences run.
 */
function isolationFinding(settings: Settings): Finding {
  const level = settings.get('transaction_isolation') ?? settings.get('tx_isolation') ?? 'unknown'
  const advice = "leases and fences are safe, but the application's own reads can see uncommitted data"
  return finding('transaction_isolation', level, ['G7'], level === 'READ-UNCOMMITTED' && note(advice))
}

function commitFinding(settings: Settings): Finding {
  const name = 'innodb_flush_log_at_trx_commit'
  const value = settings.get(name) ?? 'unknown'
  const syncsEachCommit = value === '1'
  const survivesServerCrash = value === '2'
  const advice = `a ${survivesServerCrash ? 'machine' : 'server'} crash can lose the latest leases, though fences still reject stale writes: set it to 1`
  return finding(name, value, ['A3', 'holdSurvives'], !syncsEachCommit && warning(advice))
}

function binaryLogFindings(settings: Settings): Finding[] {
  if (settings.get('log_bin') !== 'ON') return []
  const format = settings.get('binlog_format') ?? 'unknown'
  const sync = settings.get('sync_binlog') ?? 'unknown'
  const formatProblem = problem(MYSQL_REFUSALS.statementLog)
  const syncWarning = warning('after a machine crash the replicas can be missing the latest leases: set it to 1')
  return [
    finding('binlog_format', format, ['G1'], format === 'STATEMENT' && formatProblem),
    finding('sync_binlog', sync, ['A3', 'holdSurvives'], sync !== '1' && syncWarning),
  ]
}

function timeoutFindings(settings: Settings): Finding[] {
  const waitSeconds = Number(settings.get('wait_timeout'))
  const shortWaitWarning = warning(
    "calls can hit connections that the server has closed: keep it above the pool's idleTimeout",
  )
  const isWaitShort = waitSeconds < WAIT_TIMEOUT_SECONDS_MIN
  const findings = [finding('wait_timeout', `${waitSeconds} s`, ['G13'], isWaitShort && shortWaitWarning)]

  const statementSeconds = Number(settings.get('max_statement_time') ?? 0)
  if (statementSeconds > 0) {
    const advice = 'under load, calls can be cancelled with an unknown outcome: raise it'
    const isShort = statementSeconds < STATEMENT_TIMEOUT_SECONDS_MIN
    findings.push(finding('max_statement_time', `${statementSeconds} s`, ['G13'], isShort && warning(advice)))
  }

  if (settings.get('innodb_rollback_on_timeout') === 'ON')
    findings.push(finding('innodb_rollback_on_timeout', 'ON', [], note('one locked row makes the whole batch retry')))
  return findings
}
