// Collects the process warnings of a test instead of printing them.
import { onTestFinished, vi } from 'vitest'
import { EVENT_WARNING_CODES } from './event-warnings.js'

/** Returns an array to which each warning that `keep` accepts is appended as `CODE: message`, until the test ends. */
export function captureWarnings(keep: (warning: string) => boolean = () => true): string[] {
  const warnings: string[] = []
  const spy = vi.spyOn(process, 'emitWarning').mockImplementation((message, options) => {
    const warning = `${(options as { code?: string } | undefined)?.code}: ${message}`
    if (keep(warning)) warnings.push(warning)
  })
  onTestFinished(() => spy.mockRestore())
  return warnings
}

/** Leaves out the background failures, which a slow server or an earlier test can cause at any time. */
export const hasNoEvent = (warning: string): boolean => !EVENT_WARNING_CODES.some((code) => warning.startsWith(code))

/** Leaves out the counts of repeats, which arrive a minute after the test that caused them. */
export const isNotRepeatCount = (warning: string): boolean => !/^\w+: \d+ more times? /.test(warning)
