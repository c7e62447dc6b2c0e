// @module-tag isolated
// The CLI prints the library's warnings in words that suit a shell job.
import { expect, it, vi } from 'vitest'
import { logHoldfastWarning } from '../../src/cli/warnings.js'
import { REPEAT_CAUTION } from '../../src/tasks/schedule/job-reporter.js'

it.each([
  [`the run was abandoned. ${REPEAT_CAUTION}`, 'the run was abandoned. Caution: the job must be safe to run twice'],
  ['it failed: an inspection was not sent: the server is down', 'it failed: the server is down'],
  ['a release was not sent: the server is down', 'a release was not sent: the server is down'],
])('the warning "%s" is logged as "%s"', (message, expectedText) => {
  const write = vi.spyOn(process.stderr, 'write').mockReturnValue(true)

  logHoldfastWarning({ name: 'HoldfastWarning', message, code: 'CODE' })
  const output = write.mock.calls.join('')
  write.mockRestore()

  expect(output).toBe(`holdfast: warning: ${expectedText} [CODE]\n`)
})
