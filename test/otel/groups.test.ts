// The label `holdfast.group` contains no ids, and its values are limited.
import { afterEach, expect, it, vi } from 'vitest'
import { MetricGroups } from '../../src/otel/groups.js'

afterEach(() => vi.restoreAllMocks())

const groupOf = (key: string, groups = new MetricGroups()): string =>
  groups.leaseAttributes(key, 'lease')['holdfast.group']
/** A different word of letters for each number. */
const word = (number: number): string => String(number).replace(/\d/g, (digit) => 'ghijklmnop'.charAt(Number(digit)))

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
  expect(groupOf(key)).toBe(group)
})

it('after ten keys with the same first word, further keys are counted under that word', () => {
  const groups = new MetricGroups()
  const names = Array.from({ length: 300 }, (_, i) => groupOf(`signup-${word(i)}`, groups))
  expect(new Set(names).size).toBe(11)
  expect(names.at(-1)).toBe('signup')
  expect(groupOf('signup-g', groups)).toBe('signup-g')
})

it('keys without a prefix leave groups for other keys, and one warning says how to name keys', () => {
  const printed = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const groups = new MetricGroups()
  const plain = Array.from({ length: 200 }, (_, i) => groupOf(word(i), groups))
  expect(groupOf('payout:1', groups)).toBe('payout')
  const prefixed = Array.from({ length: 200 }, (_, i) => groupOf(`${word(i)}:1`, groups))
  expect(new Set([...plain, 'payout', ...prefixed]).size).toBe(101)
  expect(prefixed.at(-1)).toBe('other')
  expect(groups.leaseAttributes('mailer-7', 'leader')['holdfast.group']).toBe('mailer-7')
  expect(printed.mock.calls).toMatchObject([
    [expect.stringContaining('after a colon'), { code: 'HOLDFAST_TOO_MANY_GROUPS' }],
  ])
})
