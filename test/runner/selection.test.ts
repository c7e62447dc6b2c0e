// `npm test -- WORD` selects all tests of a database, feature or folder. It matches whole words only, so `lock` does
// not select clock.test.ts.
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
])('the word %s selects %s, and not %s', (word, selectedFile, otherFile) => {
  const files = selectTestFiles(word)

  expect(files).toContain(selectedFile)
  expect(files).not.toContain(otherFile)
})

it('the word schedule selects every file in test/tasks, apart from the election and partition tests', () => {
  const scheduleFiles = testFiles().filter((file) => /^test\/tasks\/(?!election|partitions)/.test(file))

  expect(selectTestFiles('schedule')).toEqual(expect.arrayContaining(scheduleFiles))
})

it('a partial word selects nothing', () => {
  expect(selectTestFiles('sched')).toEqual([])
})
