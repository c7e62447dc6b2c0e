// Runs each case with this version and an earlier release. Each goes first once, on fresh servers.
import { beforeAll, describe, it } from 'vitest'
import { ROOT } from '../../runner/projects.js'
import { createServerFolder, removeFolder } from '../../servers/folders.js'
import { startServers } from '../servers.js'
import { type AppInstance, openInstance } from './app-instance.js'
import { buildRelease, RELEASES } from './builds.js'
import { ALL_STORES, cases } from './cases.js'

describe.each(Object.entries(RELEASES))('beside %s', (version, commit) => {
  const possible = cases.filter(({ since }) => since.localeCompare(version, 'en', { numeric: true }) <= 0)
  let old: string
  beforeAll(() => {
    old = buildRelease(commit)
  })

  describe.each(ALL_STORES)('on %s,', (kind) => {
    describe.each(['old', 'new'])('%s first', (first) => {
      let a: AppInstance
      let b: AppInstance
      beforeAll(async () => {
        const servers = await startServers({ event: 'rolling-deploy', store: kind === 'sqlite' ? 'redis' : kind })
        const folder = createServerFolder('releases')
        a = await openInstance(first === 'old' ? old : ROOT, 'a', kind, servers, folder)
        b = await openInstance(first === 'old' ? ROOT : old, 'b', kind, servers, folder)
        return async () => {
          await Promise.allSettled([a.close(), b.close()])
          for (const server of new Set([servers.postgres, servers.redis, ...servers.members])) await server.stop()
          removeFolder(folder)
        }
      })

      for (const { title, kinds, run } of possible) if (kinds.includes(kind)) it(title, () => run(a, b))
    })
  })
})
