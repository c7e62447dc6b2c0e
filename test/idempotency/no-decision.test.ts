// If an `onUnknown` function returns something other than a decision, `once` prints a warning and skips the work. This
// is not an error, because work without a result may rely on being skipped.
import { expect, it } from 'vitest'
import { captureWarnings } from '../core/capture-warnings.js'
import { createOnceFixture } from './fixture.js'

const WARNING = expect.stringMatching(/^HOLDFAST_ARGUMENT_IGNORED: onUnknown returned no decision.*\{ value \}/)

// `result` is the value that `once` returns, or the name of the error that it throws.
it.each([
  { returned: { receipt: 7 }, result: undefined, warnings: [WARNING] },
  { returned: false, result: undefined, warnings: [WARNING] },
  { returned: 'retry', result: undefined, warnings: [WARNING] },
  { returned: undefined, result: 'TypeError', warnings: [WARNING] },
  { returned: { value: undefined }, result: undefined, warnings: [] },
  { returned: 'run', result: 'paid', warnings: [] },
  { returned: 'stop', result: 'UnknownOutcomeError', warnings: [] },
])(
  'onUnknown that returns $returned gives $result, with $warnings.length warnings',
  async ({ returned, result, warnings }) => {
    const printedWarnings = captureWarnings()
    const { run } = createOnceFixture()
    await expect(run(() => Promise.reject(new Error('timeout')), { onFailure: () => 'unknown' })).rejects.toThrow()

    const actualResult = await run(() => 'paid', { onUnknown: () => returned as never }).catch(
      (error: Error) => error.name,
    )

    expect(actualResult).toEqual(result)
    expect(printedWarnings).toEqual(warnings)
  },
)
