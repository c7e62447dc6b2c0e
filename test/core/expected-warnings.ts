// Captures the warnings that a test provokes. Unlike `captureWarnings`, it leaves all other warnings alone, so the test
// can share its worker with other files, and stays in `npm test`.
import { onTestFinished, vi } from 'vitest'

/** Returns an array that collects the message of each warning with one of these codes, until the test ends. */
export function captureWarningsWithCode(...codes: `HOLDFAST_${string}`[]): string[] {
  const messages: string[] = []
  const emitRealWarning = process.emitWarning.bind(process)
  const spy = vi.spyOn(process, 'emitWarning').mockImplementation((...args) => {
    const [message, options] = args
    if (codes.some((code) => (options as { code?: string } | undefined)?.code === code)) messages.push(String(message))
    else emitRealWarning(...args)
  })
  onTestFinished(() => spy.mockRestore())
  return messages
}
