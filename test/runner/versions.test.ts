// @module-tag servers
// The `versions` part of the soak tests the stores on old and new versions of their servers. These tests check which
// steps it has, and that it never falls back to the machine's own server.
import { expect, it } from 'vitest'
import { Job } from '../../scripts/test/job.js'
import { planOf } from '../../scripts/test/plan.js'
import { testVersion, VERSION_STEPS } from '../../scripts/test/versions.js'

const plannedVersions = (...args: string[]) => VERSION_STEPS.filter((name) => planOf(args).has(name))

it('--soak versions runs every server version, and --full runs none', () => {
  expect(plannedVersions('--soak', 'versions')).toEqual(VERSION_STEPS)
  expect(plannedVersions('--full')).toEqual([])
})

it('naming one server version selects no other version, with and without --soak', () => {
  expect(plannedVersions('oldest-redis')).toEqual(['oldest-redis'])
  expect(plannedVersions('--soak', 'oldest-redis')).toEqual(['oldest-redis'])
})

it('if the installed server does not run, the step of its version fails without running a test', async () => {
  const job = new Job('missing', false)
  const install = async () => ({ etcd: '/missing/etcd' })

  await testVersion(job, { name: 'missing', about: '', tests: ['test/core/backoff'], install })

  expect(job.summary).toMatchObject({ passed: 0, failed: [expect.stringContaining('/missing/etcd does not run')] })
})
