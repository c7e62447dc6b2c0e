// Collects the process warnings of a test instead of printing them.
import { onTestFinished, vi } from 'vitest'

/** Returns an array to which each warning is appended as `CODE: message`, until the test ends. */
export function captureWarnings(): string[] {
  const warnings: string[] = []
  const spy = vi.spyOn(process, 'emitWarning').mockImplementation((message, options) => {
    warnings.push(`${(options as { code?: string } | undefined)?.code}: ${message}`)
  })
  onTestFinished(() => spy.mockRestore())
  return warnings
}
