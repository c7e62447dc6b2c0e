// The simulation's exports are deprecated. Each tag is on the declaration, from where the compiler copies it to the .d.ts file.
import { readFileSync } from 'node:fs'
import ts from 'typescript'
import { expect, it } from 'vitest'

const folder = new URL('../../src/testing/simulation/', import.meta.url)
const parse = (path: string) =>
  ts.createSourceFile(path, readFileSync(new URL(path, folder), 'utf8'), ts.ScriptTarget.Latest, true).statements

/** The names that a file exports, and whether each is deprecated. Follows re-exports to their declarations. */
function exportsOf(path: string): [name: string, isDeprecated: boolean][] {
  return parse(path).flatMap((statement): [string, boolean][] => {
    if (ts.isExportDeclaration(statement)) {
      const from = (statement.moduleSpecifier as ts.StringLiteral).text.replace(/\.js$/, '.ts')
      const all = exportsOf(new URL(from, new URL(path, folder)).href)
      const names = (statement.exportClause as ts.NamedExports | undefined)?.elements.map(({ name }) => name.text)
      return names?.map((name) => [name, new Map(all).get(name) === true]) ?? all
    }
    if (!statement.getText().startsWith('export ')) return []
    const declared = ts.isVariableStatement(statement) ? statement.declarationList.declarations[0] : statement
    const name = ts.getNameOfDeclaration(declared as ts.Declaration)?.getText() ?? ''
    return [[name, ts.getJSDocDeprecatedTag(statement) !== undefined]]
  })
}

it('every export of the simulation in holdfast/testing is marked as deprecated', () => {
  const exported = exportsOf('index.ts')
  expect(exported.map(([name]) => name)).toEqual(expect.arrayContaining(['simulate', 'scenarios', 'Plan']))
  expect(exported.filter(([, isDeprecated]) => !isDeprecated)).toEqual([])
})
