// @module-tag isolated
// How a SQLite URL maps to a file on Windows. The tests run on any system, because they replace `node:path` with
// Node's `path.win32`.
import { expect, it, onTestFinished, vi } from 'vitest'
import { pathToSqliteUrl, sqliteUrlToPath } from '../../../src/cli/stores/sqlite/url.js'

vi.mock('node:path', async (original) => (await original<typeof import('node:path')>()).win32)
vi.mock('node:os', async (original) => ({ ...(await original<object>()), homedir: () => 'C:\\Users\\ada' }))

it.each([
  ['file:///C:/my%20data/a.db', 'C:\\my data\\a.db'],
  ['file:///d%3A/a.db', 'd:\\a.db'],
  ['file://localhost/C:/a.db', 'C:\\a.db'],
  ['file:/C:/a.db', 'C:\\a.db'],
  ['file:C:/a.db', 'C:\\a.db'],
  ['sqlite:///C:\\a.db', 'C:\\a.db'],
  [pathToSqliteUrl('C:\\my data\\a.db'), 'C:\\my data\\a.db'],
  ['sqlite:~\\a.db', 'C:\\Users\\ada\\a.db'],
  ['sqlite:~/a.db', 'C:\\Users\\ada\\a.db'],
])('on Windows, %s names the file %s', (url, path) => {
  const spy = vi.spyOn(process, 'platform', 'get').mockReturnValue('win32')
  onTestFinished(() => spy.mockRestore())

  expect(sqliteUrlToPath(url)).toBe(path)
})
