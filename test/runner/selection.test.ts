// A word selects all tests of its engine, feature or folder, and none that only has its letters in its name.
import { expect, it } from 'vitest'
import { testFiles } from './projects.js'
import { selectTestFiles } from './selection.js'

it.each([
  ['postgres', 'test/stores/postgres/driver/failure.test.ts', 'test/stores/redis/leases/store.test.ts'],
  ['postgres', 'test/cli/passwords.test.ts', 'test/core/fifo.test.ts'],
  ['mariadb', 'test/stores/mysql/healing.test.ts', 'test/stores/postgres/healing.test.ts'],
  ['once', 'test/stores/redis/idempotency/records.test.ts', 'test/client/acquire.test.ts'],
  ['once', 'test/stores/postgres/restore.test.ts', 'test/core/fifo.test.ts'],
  ['lock', 'test/client/acquire.test.ts', 'test/core/clock.test.ts'],
  ['cache', 'test/stores/redis/cache/store.test.ts', 'test/stores/etcd/leases/conformance.test.ts'],
  ['schedule', 'test/client/slow-answers.test.ts', 'test/client/acquire.test.ts'],
  ['election', 'test/tasks/election/elect.test.ts', 'test/tasks/schedule/cron.test.ts'],
  ['ui', 'test/cli/ui/server.test.ts', 'test/client/acquire.test.ts'],
  ['ui', 'test/ui/page.test.ts', 'test/stores/mysql/fence/query-builders.test.ts'],
  ['test/cli', 'test/cli/text.test.ts', 'test/client/acquire.test.ts'],
  ['./test/core/', 'test/core/fifo.test.ts', 'test/client/acquire.test.ts'],
  ['test/core/fifo.test.ts', 'test/core/fifo.test.ts', 'test/core/clock.test.ts'],
  ['handover', 'test/client/local-handover.test.ts', 'test/client/local-queue.test.ts'],
])('the word %s selects %s, and not %s', (word, selected, other) => {
  const files = selectTestFiles(word)
  expect(files).toContain(selected)
  expect(files).not.toContain(other)
})

it('the word schedule selects every test of tasks, except those of elections and partitions alone', () => {
  const ofSchedules = testFiles().filter((file) => /^test\/tasks\/(?!election|partitions)/.test(file))
  expect(selectTestFiles('schedule')).toEqual(expect.arrayContaining(ofSchedules))
})

it('a part of a word selects nothing', () => {
  expect(selectTestFiles('sched')).toEqual([])
})
