// Every export of the simulation is deprecated. The test looks for each `@deprecated` tag on the declaration, because
// the compiler copies it from there to the .d.ts file.
import { readFileSync } from 'node:fs'
import ts from 'typescript'
import { expect, it } from 'vitest'

const folder = new URL('../../src/testing/simulation/', import.meta.url)
const parseStatements = (path: string) =>
  ts.createSourceFile(path, readFileSync(new URL(path, folder), 'utf8'), ts.ScriptTarget.Latest, true).statements

/** The names that a file exports, and whether each is deprecated. Follows re-exports to their declarations. */
function listExports(path: string): [name: string, isDeprecated: boolean][] {
  return parseStatements(path).flatMap((statement): [string, boolean][] => {
    if (ts.isExportDeclaration(statement)) {
      const sourcePath = (statement.moduleSpecifier as ts.StringLiteral).text.replace(/\.js$/, '.ts')
      const sourceExports = listExports(new URL(sourcePath, new URL(path, folder)).href)
      // `export *` has no clause, and re-exports everything.
      const names = (statement.exportClause as ts.NamedExports | undefined)?.elements.map(({ name }) => name.text)
      return names?.map((name) => [name, new Map(sourceExports).get(name) === true]) ?? sourceExports
    }

    if (!statement.getText().startsWith('export ')) return []
    const declaration = ts.isVariableStatement(statement) ? statement.declarationList.declarations[0] : statement
    const name = ts.getNameOfDeclaration(declaration as ts.Declaration)?.getText() ?? ''
    return [[name, ts.getJSDocDeprecatedTag(statement) !== undefined]]
  })
}

it('every export of the simulation in holdfast/testing is marked as deprecated', () => {
  const exported = listExports('index.ts')

  // The second check would also pass if no exports were found.
  expect(exported.map(([name]) => name)).toEqual(expect.arrayContaining(['simulate', 'scenarios', 'Plan']))
  expect(exported.filter(([, isDeprecated]) => !isDeprecated)).toEqual([])
})
