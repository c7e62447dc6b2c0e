// Without the option `Database`, the SQLite store uses the driver of Node itself, where there is one.
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { checkClients, newerNode } from '../drivers.js'

const program = (entry: string) => `
  const { sqliteStore, sqliteRecords } = await import(${JSON.stringify(entry)})
  sqliteRecords({ path: 'records.db' }).close()
  const store = sqliteStore({ path: 'leases.db' })
  const { is } = await store.acquire({ key: 'k', claim: 'c', holder: 'h', ttlMs: 1_000 })
  console.log(is)
  await store.close()
`

it('a newer Node needs no driver, and a Node without one says which one to install', () => {
  checkClients()
  const folder = mkdtempSync(join(tmpdir(), 'holdfast-own-driver-'))
  const run = (node: string, ...options: string[]) =>
    spawnSync(node, [...options, '--input-type=module', '-e', program(import.meta.resolve('holdfast/sqlite'))], {
      cwd: folder,
      encoding: 'utf8',
    })
  expect(run(newerNode).stdout).toBe('granted\n')
  expect(run(newerNode, '--no-experimental-sqlite').stderr).toMatch(
    /no built-in SQLite .* install @photostructure\/sqlite/,
  )
  rmSync(folder, { recursive: true, force: true })
})
