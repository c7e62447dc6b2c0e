// An `onUnknown` function that returns no decision causes a warning. Work without a result may rely on being skipped.
import { expect, it } from 'vitest'
import { captureWarnings } from '../core/capture-warnings.js'
import { createOnceFixture } from './fixture.js'

const WARNING = expect.stringMatching(/^HOLDFAST_ARGUMENT_IGNORED: onUnknown returned no decision.*\{ value \}/)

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
    const [printed, { run }] = [captureWarnings(), createOnceFixture()]
    await expect(run(() => Promise.reject(new Error('timeout')), { onFailure: () => 'unknown' })).rejects.toThrow()
    const got = await run(() => 'paid', { onUnknown: () => returned as never }).catch((error: Error) => error.name)
    expect([got, printed]).toEqual([result, warnings])
  },
)
