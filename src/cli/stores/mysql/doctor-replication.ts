// What `doctor` says about replication on MySQL and MariaDB: whether leases survive a failover, and whether several
// servers accept writes.

import { detectMultiPrimary, type ServerVariables } from '../../../stores/mysql/driver/multi-primary.js'
import { isMariaDB } from '../../../stores/mysql/driver/mysql2.js'
import { type Finding, finding, isVersionOlder, note, warning } from '../../doctor/finding.js'

// These ids refer to docs/guarantees.md.
const FAILOVER_GUARANTEES = ['A3', 'G2', 'holdSurvives']
const CONFLICT_GUARANTEES = ['G1', 'G7', 'G13']

const ONE_NODE_ADVICE =
  "the nodes detect conflicts only at commit: connect the stores, idempotency records and fences of all processes to the same node. A holder's fenced transactions run one at a time"
const OLD_GROUP_ADVICE =
  '. Before MySQL 8.0.29, creating the tables on two members at once stops the group: run the SQL from `holdfast schema mysql` on one member first'

export function replicationFindings(settings: ServerVariables, status: ServerVariables): Finding[] {
  const cluster = detectMultiPrimary(settings)
  const nodeCount = Number(status.get('wsrep_cluster_size') ?? 0)
  if (cluster === 'Galera' && nodeCount > 1) {
    return [
      finding('replicas', 'other Galera nodes', FAILOVER_GUARANTEES),
      finding('Galera', `${nodeCount} nodes`, CONFLICT_GUARANTEES, warning(ONE_NODE_ADVICE)),
    ]
  }

  // Only an administrator can list the members of a group.
  if (!settings.get('group_replication_group_name')) return [replicasFinding(settings, status)]
  const advice = ONE_NODE_ADVICE + (isVersionOlder(settings.get('version') ?? '', '8.0.29') ? OLD_GROUP_ADVICE : '')
  return [
    finding('replicas', 'other group members, if any', FAILOVER_GUARANTEES),
    cluster === 'group'
      ? finding('group replication', 'multi-primary', CONFLICT_GUARANTEES, warning(advice))
      : finding('group replication', 'single-primary', CONFLICT_GUARANTEES),
  ]
}

/** Outside a cluster, replicas follow the binary log. */
function replicasFinding(settings: ServerVariables, status: ServerVariables): Finding {
  // MariaDB and older versions of MySQL say "master" in these names.
  const getVariable = (variables: ServerVariables, name: string) =>
    variables.get(name) ?? variables.get(name.replace('source', 'master'))
  if (getVariable(status, 'Rpl_semi_sync_source_status') === 'ON') {
    const value = `semi-synchronous, ${getVariable(status, 'Rpl_semi_sync_source_clients') ?? 0} connected`
    const timeoutMs = Number(getVariable(settings, 'rpl_semi_sync_source_timeout') ?? 0)
    const advice = `the server stops waiting for replicas after ${timeoutMs} ms; a failover can then lose leases: raise the semi-synchronous timeout`
    return finding('replicas', value, FAILOVER_GUARANTEES, timeoutMs < 3_600_000 && note(advice))
  }

  if (settings.get('log_bin') !== 'ON')
    return finding(
      'replicas',
      'none (binary log disabled)',
      FAILOVER_GUARANTEES,
      note('no server can take over if this one fails'),
    )

  // MariaDB has the binary log off by default, so a MariaDB server with it on probably has replicas and gets a warning.
  // MySQL has it on by default, so a MySQL server gets only a note.
  const rate = isMariaDB(settings.get('version') ?? '') ? warning : note
  const advice =
    'a failover can lose the latest leases, though fences still reject stale writes: use semi-synchronous replication'
  return finding('replicas', 'asynchronous, if any', FAILOVER_GUARANTEES, rate(advice))
}
