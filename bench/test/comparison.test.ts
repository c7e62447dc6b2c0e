// How the results of the comparison with other libraries become the README's summary.
import { describe, expect, it } from 'vitest'
import { comparison } from '../publish/comparison.js'

describe('publishing the comparison', () => {
  it("the README's summary counts the passes of Holdfast and of the best other library, and the stale caches", () => {
    const page = `## Locks

| | Holdfast | a | b |
| --- | --- | --- | --- |
| one | pass | partial | pass |
| two | pass | **fail** | n/a |
| three | **fail** | pass | n/a |
| four | n/a | pass | n/a |

## Caches

| library | race |
| --- | --- |
| holdfast | new |
| c | **old** |
| d | new |
`

    const summaryWithoutLinks = comparison(page)?.replaceAll(/\[|\]\(.*?\)/g, '')

    // Holdfast's total is 3, because a test marked n/a does not count.
    expect(summaryWithoutLinks).toMatch(
      /^Holdfast passes 2 of the 3 fault tests.* 2 other lock libraries tested passes more than 2,.*\n\n.* 1 of the 2 other caches/,
    )
  })
})
