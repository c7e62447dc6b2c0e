// The store in a configuration file. The system's file is replaced by one in the test's folder.
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { expect, it } from 'vitest'
import { configFiles, readConfig } from '../../src/cli/config.js'
import { chooseStore } from '../../src/cli/connect.js'
import { createWorkspace } from './harness.js'

function fileWith(content: string | Buffer): string {
  const file = createWorkspace().file('holdfast.json')
  writeFileSync(file, content)
  return file
}

it("the order is --store, HOLDFAST_STORE, the user's file, the system's file, the default", () => {
  expect(configFiles()).toEqual([`${homedir()}/.config/holdfast.json`, '/etc/holdfast.json'])
  const [user, system] = [fileWith('{"store":"sqlite:/user"}'), fileWith('{"store":"sqlite:/system"}')]
  const missing = createWorkspace().file('missing.json')
  expect(chooseStore('sqlite:/flag', { HOLDFAST_STORE: 'sqlite:/env' }, [user]).url).toBe('sqlite:/flag')
  expect(chooseStore(undefined, { HOLDFAST_STORE: 'sqlite:/env' }, [fileWith('broken')]).url).toBe('sqlite:/env')
  expect(chooseStore(undefined, {}, [user, system]).url).toBe('sqlite:/user')
  expect(chooseStore(undefined, {}, [missing, system]).url).toBe('sqlite:/system')
  expect(chooseStore(undefined, {}, [missing]).isDefault).toBe(true)
})

it.each(['utf8', 'utf16le'] as const)('a file in %s with a byte order mark and CRLF is read', (encoding) => {
  const file = fileWith(Buffer.from('\ufeff{\r\n  "store": "sqlite:/ü.db"\r\n}\r\n', encoding))
  expect(readConfig([file])?.url).toBe('sqlite:/ü.db')
})

it.each([
  ['{\n"store": "redis://:secret@db",\n}', 'is not valid JSON (line 3)'],
  ['redis://:secret@db', 'is not valid JSON'],
  ['"redis://:secret@db"', 'has no "store" URL'],
  ['{"store": 5}', 'has no "store" URL'],
  ['null', 'has no "store" URL'],
  ['\n', 'is empty'],
  ['{"Store": "redis://:secret@db"}', 'has the unknown setting "Store"'],
  ['{"store": "file:leases.db"}', 'needs an absolute sqlite: path'],
  ['{"store": "sqlite:leases.db"}', 'needs an absolute sqlite: path'],
])('%j is refused without its password, and the next file is not used', (content, cause) => {
  const files = [fileWith(content), fileWith('{"store":"sqlite:/system"}')]
  expect(() => readConfig(files)).toThrow(`${files[0]} ${cause}`)
  expect(() => readConfig(files)).not.toThrow('secret')
})

it('a broken link is an error', () => {
  const { file } = createWorkspace()
  symlinkSync(file('missing'), file('link'))
  expect(() => readConfig([file('link')])).toThrow('cannot be read (ENOENT)')
})

it('the command uses ~/.config/holdfast.json silently, and names the file if its URL is invalid', async () => {
  const at = createWorkspace()
  delete at.env.HOLDFAST_STORE
  mkdirSync(at.file('.config'))
  writeFileSync(at.file('.config/holdfast.json'), '{ "store": "sqlite:~/configured.db" }')
  expect(await at.holdfast('run', 'k', '--', 'true')).toMatchObject({ code: 0, stderr: '' })
  expect(at.read('configured.db')).not.toBe('')
  writeFileSync(at.file('.config/holdfast.json'), '{ "store": "nonsense://" }')
  expect(await at.holdfast('ls')).toMatchObject({
    code: 64,
    stderr: expect.stringContaining('.config/holdfast.json: unknown store scheme'),
  })
})

it('an empty HOLDFAST_STORE prints a warning that names the fallback, also with --quiet', async () => {
  const at = createWorkspace()
  at.env.HOLDFAST_STORE = ''
  const run = () => at.holdfast('run', 'k', '--quiet', '--wait', '0', '--', 'true')
  const warning = (fallback: string) =>
    expect.stringMatching(`^holdfast: warning: HOLDFAST_STORE is empty, so this command uses ${fallback}.*\n$`)
  await run() // creates the default file, and names it in a second line
  expect(await run()).toMatchObject({ code: 0, stderr: warning('a local SQLite file') })
  mkdirSync(at.file('.config'))
  writeFileSync(at.file('.config/holdfast.json'), '{ "store": "sqlite:~/configured.db" }')
  expect(await run()).toMatchObject({ code: 0, stderr: warning('the store in .*holdfast.json') })
})
