// For tests that count the statements or reads of an operation, to which a background pass would add its own.
import { onTestFinished, vi } from 'vitest'
import { Pruner } from '../../../src/stores/shared/pruning.js'

/** No store starts a pass until the test ends. */
export function disablePruning(): void {
  const counting = vi.spyOn(Pruner.prototype, 'countWrite').mockReturnValue()
  onTestFinished(() => counting.mockRestore())
}
