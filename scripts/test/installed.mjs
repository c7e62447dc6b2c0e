// Checks whether a folder needs `npm ci`. This is JavaScript because it runs before any package is installed.
import { existsSync, statSync } from 'node:fs'
import { join } from 'node:path'

export const NPM_CI = ['ci', '--no-audit', '--no-fund']

/** Whether the folder's packages were installed after its lock file last changed. */
export function isInstalled(folder) {
  const installRecord = join(folder, 'node_modules/.package-lock.json')
  return (
    existsSync(installRecord) && statSync(installRecord).mtimeMs >= statSync(join(folder, 'package-lock.json')).mtimeMs
  )
}
