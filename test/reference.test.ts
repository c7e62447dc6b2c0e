// The tables and the descriptions of methods in the client's reference come from doc comments, and no public value may be
// missing. `npx vitest run test/reference.test.ts -u` rewrites them.
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import ts from 'typescript'
import { expect, it } from 'vitest'

const root = fileURLToPath(new URL('..', import.meta.url))
const read = (path: string) => readFileSync(join(root, path), 'utf8')
const PAGES = ['docs/reference/client.md', 'docs/reference/schedules.md']

/**
 * `<!-- members: A B -C -->` starts a table of the members of the interfaces A and B, without those of C.
 * The options in `ADVANCED` are listed only by `<!-- advanced members: A B -->`.
 * `<!-- method: hold -->` starts the description of a method of the client.
 */
const MARK = /<!-- (members|advanced members|method): (.+) -->\n[\s\S]*?<!-- end -->/g
const ADVANCED = ['marginMs', 'renewEveryMs', 'callTimeoutMs', 'maxLocalWaiters', 'maxHandovers', 'clock', 'random']
/** The client's page says these once, for all methods. */
const COMMON_ERRORS = [
  '`StoreError` if the store fails.',
  '`ClosedError` after `close`.',
  '`InvalidArgumentError` for an invalid name or option.',
]

const parse = (path: string) => ts.createSourceFile(path, read(path), ts.ScriptTarget.Latest, true).statements
const interfaces = readdirSync(join(root, 'src'), { recursive: true, encoding: 'utf8' })
  .filter((path) => /^(leases|(client|tasks)\/.*)\.ts$/.test(path))
  .flatMap((path) => parse(`src/${path}`).filter(ts.isInterfaceDeclaration))
/** Types are left to their doc comments, which tidy.test.ts requires. */
const exported = parse('src/index.ts')
  .filter(ts.isExportDeclaration)
  .flatMap(({ exportClause }) => (exportClause as ts.NamedExports).elements)
  .filter((element) => !ts.isTypeOnlyExportDeclaration(element))
  .map(({ name }) => name.text)
const clientMethods = ['Leases', 'LockClient', 'LeaseClient', 'OperatorClient'].flatMap(membersOf)

interface Member {
  readonly name: string
  readonly summary: string
  readonly errors: string
  readonly isRequired: boolean
  /** The names of the parameters of a method, with a `?` for those that can be left out. */
  readonly parameters: readonly string[] | undefined
}

function either(first: string, second: string): string {
  return `${first.replace(/\.$/, '')}, or ${second}`
}

function membersOf(name: string): readonly Member[] {
  const found = interfaces.find((statement) => statement.name.text === name)
  if (found === undefined) throw new Error(`there is no interface ${name}`)
  const overloads = new Map<string, ts.TypeElement[]>()
  for (const member of found.members) {
    const name = member.name?.getText() ?? ''
    if (!name.startsWith('[')) overloads.set(name, [...(overloads.get(name) ?? []), member])
  }
  return [...overloads].map(([name, [first, ...others]]) => {
    const last = others.at(-1) ?? (first as ts.TypeElement)
    const comment = ts
      .getJSDocCommentsAndTags(first as ts.TypeElement)
      .map((tag) => ts.getTextOfJSDocComment(tag.comment))
    // The tables of options have the defaults.
    const summary = comment.join('').replace(/\n\nDefaults\b.*/s, '')
    const errors = ts
      .getAllJSDocTags(first as ts.TypeElement, ts.isJSDocThrowsTag)
      .map((tag) => ts.getTextOfJSDocComment(tag.comment) ?? '')
      .filter((error) => !COMMON_ERRORS.includes(error))
    return {
      name,
      summary: summary.replaceAll(/\s+/g, ' '),
      errors: errors.length === 0 ? '' : `Throws ${errors.reduce(either)}`.replaceAll(/\s+/g, ' '),
      isRequired: last.questionToken === undefined,
      parameters: parametersOf(first, last),
    }
  })
}

function parametersOf(first: ts.TypeElement | undefined, last: ts.TypeElement): readonly string[] | undefined {
  if (first === undefined || !ts.isMethodSignature(first) || !ts.isMethodSignature(last)) return undefined
  const inFirst = first.parameters.map(({ name }) => name.getText())
  return last.parameters.map(({ name, questionToken }) => {
    const isOptional = questionToken !== undefined || !inFirst.includes(name.getText())
    return `${name.getText()}${isOptional ? '?' : ''}`
  })
}

const cell = (text: string) => text.replaceAll('|', '\\|')

function options(members: readonly Member[]): string {
  const rows = members.map(({ name, summary, isRequired }) => {
    const [, about = summary, byDefault = isRequired ? 'required' : 'none'] =
      /^(.*?) ?(?:Default:?|By default) (.*?)\.?$/.exec(summary) ?? []
    return `| \`${name}\` | ${cell(about)} | ${cell(byDefault)} |\n`
  })
  return `| Option | Description | Default |\n| --- | --- | --- |\n${rows.join('')}`
}

const signatureOf = ({ name, parameters }: Member) =>
  parameters === undefined ? name : `${name}(${parameters.join(', ')})`

function properties(members: readonly Member[]): string {
  const rows = members.map((member) => {
    return `| \`${signatureOf(member)}\` | ${cell(`${member.summary} ${member.errors}`.trim())} |\n`
  })
  return `| Member | Description |\n| --- | --- |\n${rows.join('')}`
}

function table(names: string, isAdvanced: boolean): string {
  const isOptions = names.includes('Options')
  const [wanted = [], without = []] = names.split(' -').map((list) => list.split(' ').flatMap(membersOf))
  const members = wanted
    .filter(({ name }) => !without.some((other) => other.name === name))
    .filter(({ name }) => (isOptions && ADVANCED.includes(name)) === isAdvanced)
  expect(members.filter(({ summary }) => summary === '')).toEqual([])
  return isOptions ? options(members) : properties(members)
}

function method(name: string): string {
  const member = clientMethods.find((each) => each.name === name)
  if (member === undefined) throw new Error(`the client has no method ${name}`)
  return `${[`\`leases.${signatureOf(member)}\``, member.summary, member.errors].filter(Boolean).join('\n\n')}\n`
}

it.each(PAGES)('%s matches the doc comments', async (page) => {
  const written = read(page).replaceAll(MARK, (_, kind: string, names: string) => {
    const text = kind === 'method' ? method(names) : table(names, kind === 'advanced members')
    return `<!-- ${kind}: ${names} -->\n\n${text}\n<!-- end -->`
  })
  await expect(written).toMatchFileSnapshot(join(root, page))
})

it('every method of the client is described', () => {
  const described = PAGES.flatMap((page) => [...read(page).matchAll(MARK)]).flatMap(([, kind, name]) =>
    kind === 'method' ? [name] : [],
  )
  expect(new Set(described)).toEqual(new Set(clientMethods.map(({ name }) => name)))
})

it('every value that holdfast exports is described', () => {
  const pages = [...PAGES, 'docs/reference/errors.md', 'docs/reference/events.md', 'docs/internals/store-contract.md']
  const text = pages.map(read).join('\n')
  expect(exported).toContain('createLeases')
  expect(exported.filter((name) => !new RegExp(`\\b${name}\\b`).test(text))).toEqual([])
})
