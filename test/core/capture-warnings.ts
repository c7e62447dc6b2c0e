// Collects the process warnings of a test instead of printing them.
import { onTestFinished, vi } from 'vitest'

/** Returns a list that grows by `CODE: message` for each warning, until the test ends. */
export function captureWarnings(): string[] {
  const printed: string[] = []
  const spy = vi.spyOn(process, 'emitWarning').mockImplementation((message, options) => {
    printed.push(`${(options as { code?: string } | undefined)?.code}: ${message}`)
  })
  onTestFinished(() => spy.mockRestore())
  return printed
}
