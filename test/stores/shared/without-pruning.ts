// Turns off background pruning, for tests that count an operation's statements or reads. A pruning pass would add to
// those counts.
import { onTestFinished, vi } from 'vitest'
import { Pruner } from '../../../src/stores/shared/pruning.js'

/** No store starts a pruning pass until the test ends. */
export function disablePruning(): void {
  const countWrite = vi.spyOn(Pruner.prototype, 'countWrite').mockReturnValue()
  onTestFinished(() => countWrite.mockRestore())
}
