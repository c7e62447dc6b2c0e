// Text helpers for assembling Lua scripts from fragments.

const DIVIDER = `-- ${'='.repeat(100)}`

export const sectionHeading = (title: string, file: string): string =>
  `\n${DIVIDER}\n-- ${title} (lua/${file})\n${DIVIDER}\n`

/** Indents a fragment for a `${…}` that stands at this depth. The first line is already in place. */
export const indentLua = (depth: number, lua: string): string =>
  lua.trim().replaceAll(/\n(?=.)/g, `\n${'  '.repeat(depth)}`)

/** Matches `local NAME = value -- optional comment`. */
const CONSTANT_DECLARATION = /^local ([A-Z][A-Z0-9_]+) = (.*?)( -- .*)?$/gm
/** Comments and strings match too, so that a name inside them is left alone. */
const CONSTANT_USE = /--.*|'[^'\n]*'|\b[A-Z][A-Z0-9_]+\b/g

/**
 * Replaces each constant (`local TOKEN = 4`) by its value, and keeps the name as a comment: `lease[--[[TOKEN]]4]`. The
 * value must be a literal.
 *
 * A script defines its functions anew in each call, and each function has to capture the locals that it uses. On a
 * small semaphore, capturing the constants would take a tenth of the time of a call.
 */
export function withConstantsInlined(lua: string): string {
  const valueByName = new Map<string, string>()
  const withoutDeclarations = lua.replace(CONSTANT_DECLARATION, (_, name: string, value: string, comment = '') => {
    valueByName.set(name, value)
    return `--   ${name} = ${value}${comment}`
  })
  return withoutDeclarations.replace(CONSTANT_USE, (text) =>
    valueByName.has(text) ? `--[[${text}]]${valueByName.get(text)}` : text,
  )
}
