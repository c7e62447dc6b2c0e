// Builds a `close` function that runs all its steps, in order, and only once.
import type { Holdfast } from './types.js'

type CloseStep = () => unknown

export function closeInOrder(steps: readonly CloseStep[]): Pick<Holdfast, 'close' | typeof Symbol.asyncDispose> {
  async function runSteps(): Promise<void> {
    const errors: unknown[] = []
    for (const step of steps) {
      try {
        await step()
      } catch (error) {
        errors.push(error)
      }
    }
    if (errors.length === 1) throw errors[0]
    if (errors.length > 1) throw new AggregateError(errors, `closing Holdfast failed: ${errors.join('; ')}`)
  }

  let closing: Promise<void> | undefined
  const close = () => (closing ??= runSteps())
  return { close, [Symbol.asyncDispose]: close }
}
