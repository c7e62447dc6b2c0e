// @module-tag isolated
// Metrics count each key under a group, the label `holdfast.group`. Every group creates time series, so a group must
// contain no id, and the number of groups is limited.
import { afterEach, expect, it, vi } from 'vitest'
import { MetricGroups } from '../../src/otel/groups.js'

afterEach(() => vi.restoreAllMocks())

const chooseLockGroup = (key: string, groups = new MetricGroups()): string =>
  groups.leaseAttributes(key, 'lease')['holdfast.group']

/** A different word for each number. It uses no digits and no hex letters, so it is not recognized as an id. */
const uniqueWord = (number: number): string =>
  String(number).replace(/\d/g, (digit) => 'ghijklmnop'.charAt(Number(digit)))

it.each([
  ['invoice:42', 'invoice'],
  ['signup-7', 'signup'],
  ['signup_1042', 'signup'],
  ['order1042', 'order'],
  ['tenant-7:invoice:1', 'tenant'],
  ['daily-report.2031-01-05', 'daily-report'],
  ['job-fbcdaeab-7c1e-4c0a-9f1e-0b6d1c2a3f4e', 'job'],
  ['job-01ARZ3NDEKTSV4RRFFQ69G5FAV', 'job'],
  ['job-clh3am1x70000qwer', 'job'],
  ['signup-ann.lee-smith@example.com', 'signup'],
  ['ann.lee@example.com', 'other'],
  ['1042', 'other'],
  ['1042:cart', 'other'],
  ['nightly-report', 'nightly-report'],
  ['s3:upload', 's3'],
  ['2fa:7', '2fa'],
  ['i18n-sync', 'i18n-sync'],
  ['oauth2/refresh', 'oauth2'],
])('the lock %s is counted under %s', (key, group) => {
  expect(chooseLockGroup(key)).toBe(group)
})

it('after ten keys with the same first word, additional keys are counted under that word', () => {
  const groups = new MetricGroups()

  const groupNames = Array.from({ length: 300 }, (_, i) => chooseLockGroup(`signup-${uniqueWord(i)}`, groups))

  expect(new Set(groupNames).size).toBe(11) // the first ten keys, and `signup`
  expect(groupNames.at(-1)).toBe('signup')
  // The first key keeps its own group.
  expect(chooseLockGroup('signup-g', groups)).toBe('signup-g')
})

it('keys without a prefix cannot use up all groups, and reaching a limit prints one warning on how to name keys', () => {
  const emitWarning = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const groups = new MetricGroups()

  const unprefixedGroups = Array.from({ length: 200 }, (_, i) => chooseLockGroup(uniqueWord(i), groups))
  expect(chooseLockGroup('payout:1', groups)).toBe('payout')

  const prefixedGroups = Array.from({ length: 200 }, (_, i) => chooseLockGroup(`${uniqueWord(i)}:1`, groups))
  expect(new Set([...unprefixedGroups, 'payout', ...prefixedGroups]).size).toBe(101) // 100, and `other`
  expect(prefixedGroups.at(-1)).toBe('other')

  // Elections have a separate limit, and keep their whole name.
  expect(groups.leaseAttributes('mailer-7', 'leader')['holdfast.group']).toBe('mailer-7')

  expect(emitWarning.mock.calls).toMatchObject([
    [expect.stringContaining('after a colon'), { code: 'HOLDFAST_TOO_MANY_GROUPS' }],
  ])
})
