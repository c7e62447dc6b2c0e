// @module-tag unit
// The SQL of the lease schema must be readable in the database. Migration tools, proxies and drivers scan it without
// parsing it, so its comments must contain nothing that they could mistake for SQL.
import { describe, expect, it } from 'vitest'
import { mysqlSchema } from '../../../../src/stores/mysql/index.js'
import { postgresSchema } from '../../../../src/stores/postgres/index.js'
import { sql } from '../../../../src/stores/shared/sql/routine-text.js'

it('the sql tag indents an inserted fragment like the line that contains it, except for its empty lines', () => {
  expect(sql`\nbegin\n  ${'first;\n\nsecond;'}\nend\n`).toBe('begin\n  first;\n\n  second;\nend')
})

describe.each([
  ['Postgres', postgresSchema],
  ['MySQL', mysqlSchema],
])('the lease schema of %s', (_, renderSchema) => {
  it('no SQL comment contains a delimiter, a quote, a placeholder or a non-ASCII character', () => {
    const comments = renderSchema().match(/--.*|\/\*.*?\*\//g) ?? []

    expect(comments.length).toBeGreaterThan(100)
    expect(comments.filter((comment) => /[;'"`?$\\{]|\/\/|:\w|[^ -~]/.test(comment))).toEqual([])
  })

  it('every column of the lease tables has a comment', () => {
    const tables = renderSchema().match(/^create table[\s\S]*?^\)/gim) ?? []
    const columns = tables.flatMap((table) => table.match(/^ {2}(?!primary|unique)\w.*/gim) ?? [])

    expect(columns.length).toBeGreaterThan(30)
    expect(columns.filter((column) => !column.includes(' -- '))).toEqual([])
  })

  it('a table name with a line break or placeholder characters appears unchanged in the schema', () => {
    const countOccurrences = (table: string): number => renderSchema({ table }).split(table).length - 1

    expect(countOccurrences('a\n{meta} $&')).toBe(countOccurrences('plain_name'))
  })
})
