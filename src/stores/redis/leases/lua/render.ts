// Assembles the text of a script. test/stores/redis/rendered/leases has the results.

const RULE = `-- ${'='.repeat(100)}`

/** The heading of a section of a script. `file` is its source in this folder. */
export const sectionHeading = (title: string, file: string): string => `\n${RULE}\n-- ${title} (lua/${file})\n${RULE}\n`

/** Indents a fragment for a `${…}` that stands at this depth. The first line is already in place. */
export const indentLua = (depth: number, lua: string): string =>
  lua.trim().replaceAll(/\n(?=.)/g, `\n${'  '.repeat(depth)}`)

const DECLARATION = /^local ([A-Z][A-Z0-9_]+) = (.*?)( -- .*)?$/gm
/** Comments and strings match too, so that a name inside them is left alone. */
const USE = /--.*|'[^'\n]*'|\b[A-Z][A-Z0-9_]+\b/g

/**
 * Replaces each constant (`local TOKEN = 4`) by its value, and keeps the name as a comment: `lease[--[[TOKEN]]4]`. The
 * value must be a literal.
 *
 * A script defines its functions anew in each call, and each function has to capture the locals that it uses. On a
 * small semaphore, capturing the constants would take a tenth of the time of a call.
 */
export function withConstantsInlined(lua: string): string {
  const values = new Map<string, string>()
  const withoutDeclarations = lua.replace(DECLARATION, (_, name: string, value: string, comment = '') => {
    values.set(name, value)
    return `--   ${name} = ${value}${comment}`
  })
  return withoutDeclarations.replace(USE, (text) => (values.has(text) ? `--[[${text}]]${values.get(text)}` : text))
}
