// A multi-primary cluster of two nodes, which uses Galera on MariaDB and Group Replication on MySQL.
import { existsSync } from 'node:fs'
import type { RowDataPacket } from 'mysql2/promise'
import { isMysql, MysqlServer } from './mysql.js'
import { freePort } from './ports.js'
import { requires } from './programs.js'
import { waitUntil } from './waiting.js'

const HOST = '127.0.0.1'
/** Debian's `mariadb-server` depends on the package with this library. */
const GALERA_PATHS = ['/usr/lib/galera/libgalera_smm.so', '/usr/lib64/galera-4/libgalera_smm.so']
const galeraPath = GALERA_PATHS.find((path) => existsSync(path))

/** False for a MariaDB without Galera, such as Homebrew's. */
export const canStartCluster: boolean = isMysql || galeraPath !== undefined || Boolean(process.env.CI)

async function queryRows(node: MysqlServer, sql: string): Promise<RowDataPacket[]> {
  const pool = node.pool({ database: 'mysql', multipleStatements: true })
  return (await pool.query<RowDataPacket[]>(sql).finally(() => pool.end()))[0]
}

async function startGalera(nodes: MysqlServer[]): Promise<void> {
  requires('rsync')

  // The first node gets an empty cluster address, so it bootstraps the cluster. The second joins it.
  let firstAddress = ''
  for (const name of ['one', 'two']) {
    const port = await freePort()
    const address = `${HOST}:${await freePort()}`
    const istAddress = `${HOST}:${await freePort()}` // for incremental state transfers
    const settings = {
      on: 'ON',
      provider: galeraPath ?? GALERA_PATHS[0],
      provider_options: `gmcast.listen_addr=tcp://${address};ist.recv_addr=${istAddress};ist.recv_bind=${HOST};gcache.size=32M`,
      cluster_address: `gcomm://${firstAddress}`,
      node_name: name,
      node_address: address,
      node_incoming_address: `${HOST}:${port}`,
      sst_method: 'rsync',
      sst_receive_address: `${HOST}:${await freePort()}`,
    }
    const args = Object.entries(settings).map(([setting, value]) => `--wsrep_${setting}=${value}`)

    const node = await MysqlServer.startEmpty(port, { args: [...args, '--binlog-format=ROW'] })
    nodes.push(node)
    const stateSql = "SHOW STATUS LIKE 'wsrep_local_state_comment'"
    await waitUntil('the node is synced', async () => (await queryRows(node, stateSql))[0]?.Value === 'Synced', 60_000)
    firstAddress ||= address
  }
}

async function startGroupReplication(nodes: MysqlServer[]): Promise<void> {
  const groupName = crypto.randomUUID()
  const ports = [await freePort(), await freePort()]

  for (const [i, port] of ports.entries()) {
    const settings = {
      group_name: groupName,
      start_on_boot: 'OFF',
      // With this stack, the members talk over the server's own port, which is bound to the loopback address.
      communication_stack: 'MYSQL',
      local_address: `${HOST}:${port}`,
      group_seeds: `${HOST}:${ports[0]}`,
      single_primary_mode: 'OFF',
    }
    const args = [
      ...[`--server-id=${i + 1}`, '--gtid-mode=ON', '--enforce-gtid-consistency=ON', `--report-host=${HOST}`],
      // With one worker, a locked table delays all later transactions of the other member.
      ...['--plugin-load-add=group_replication.so', '--performance-schema=ON', '--replica-parallel-workers=1'],
      ...Object.entries(settings).map(([setting, value]) => `--loose-group_replication_${setting}=${value}`),
    ]

    const node = await MysqlServer.startEmpty(port, { args, staysRoot: true })
    nodes.push(node)
    const setBootstrap = (isOn: boolean) => `SET GLOBAL group_replication_bootstrap_group = ${isOn}`
    await queryRows(node, `${setBootstrap(i === 0)}; START GROUP_REPLICATION USER = 'root'; ${setBootstrap(false)}`)

    const onlineSql = `SELECT 1 FROM performance_schema.replication_group_members
      WHERE member_id = @@server_uuid AND member_state = 'ONLINE' AND NOT @@read_only`
    await waitUntil('the member is online', async () => (await queryRows(node, onlineSql)).length > 0, 90_000)
  }
}

/** Two nodes with the database `test`. */
export class MysqlCluster {
  readonly #nodes: MysqlServer[] = []

  get nodes(): readonly [MysqlServer, MysqlServer] {
    return this.#nodes as [MysqlServer, MysqlServer]
  }

  async start(): Promise<void> {
    await (isMysql ? startGroupReplication : startGalera)(this.#nodes)
    await queryRows(this.nodes[0], 'CREATE DATABASE test')
    await this.waitForReplication()
  }

  /** Waits until each node has applied every committed transaction. */
  async waitForReplication(): Promise<void> {
    // With this setting, a read blocks until its node has caught up.
    const setting = isMysql ? "group_replication_consistency = 'BEFORE'" : 'wsrep_sync_wait = 1'
    for (const node of this.nodes) await queryRows(node, `SET SESSION ${setting}; SELECT COUNT(*) FROM mysql.db`)
  }

  async stop(): Promise<void> {
    await Promise.all(this.#nodes.map((node) => node.stop()))
  }
}
