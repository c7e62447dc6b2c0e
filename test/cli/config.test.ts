// Choosing the store with a configuration file. A file in the test's folder stands in for /etc/holdfast.json.
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { homedir } from 'node:os'
import { expect, it } from 'vitest'
import { configFiles, readConfig } from '../../src/cli/config.js'
import { chooseStore } from '../../src/cli/connect.js'
import { createWorkspace } from './harness.js'

function writeConfigFile(content: string | Buffer): string {
  const file = createWorkspace().file('holdfast.json')
  writeFileSync(file, content)
  return file
}

it("the store comes from --store, then HOLDFAST_STORE, the user's file and the system's file", () => {
  expect(configFiles()).toEqual([`${homedir()}/.config/holdfast.json`, '/etc/holdfast.json'])

  const userFile = writeConfigFile('{"store":"sqlite:/user"}')
  const systemFile = writeConfigFile('{"store":"sqlite:/system"}')
  const missingFile = createWorkspace().file('missing.json')

  expect(chooseStore('sqlite:/flag', { HOLDFAST_STORE: 'sqlite:/env' }, [userFile]).url).toBe('sqlite:/flag')
  expect(chooseStore(undefined, { HOLDFAST_STORE: 'sqlite:/env' }, [writeConfigFile('broken')]).url).toBe('sqlite:/env')
  expect(chooseStore(undefined, {}, [userFile, systemFile]).url).toBe('sqlite:/user')
  expect(chooseStore(undefined, {}, [missingFile, systemFile]).url).toBe('sqlite:/system')
  expect(() => chooseStore(undefined, {}, [missingFile])).toThrow('no store is set')
  expect(chooseStore(undefined, {}, [writeConfigFile('{"store":"local"}')]).isLocal).toBe(true)
})

it.each(['utf8', 'utf16le'] as const)('a config file in %s with a byte order mark and CRLF is read', (encoding) => {
  const file = writeConfigFile(Buffer.from('\ufeff{\r\n  "store": "sqlite:/ü.db"\r\n}\r\n', encoding))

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
])('the config file %j is rejected without quoting its password, and the next file is not tried', (content, reason) => {
  const files = [writeConfigFile(content), writeConfigFile('{"store":"sqlite:/system"}')]

  expect(() => readConfig(files)).toThrow(`${files[0]} ${reason}`)
  expect(() => readConfig(files)).not.toThrow('secret')
})

it('a config file that is a broken symbolic link causes an error instead of being skipped', () => {
  const { file } = createWorkspace()
  symlinkSync(file('missing'), file('link'))

  expect(() => readConfig([file('link')])).toThrow('cannot be read (ENOENT)')
})

it('the CLI uses ~/.config/holdfast.json silently, and names the file if its URL is invalid', async () => {
  const workspace = createWorkspace()
  delete workspace.env.HOLDFAST_STORE
  mkdirSync(workspace.file('.config'))

  writeFileSync(workspace.file('.config/holdfast.json'), '{ "store": "sqlite:~/configured.db" }')
  expect(await workspace.holdfast('run', 'k', '--', 'true')).toMatchObject({ code: 0, stderr: '' })
  expect(workspace.read('configured.db')).not.toBe('')

  writeFileSync(workspace.file('.config/holdfast.json'), '{ "store": "nonsense://" }')
  expect(await workspace.holdfast('ls')).toMatchObject({
    code: 64,
    stderr: expect.stringContaining('.config/holdfast.json: unknown store scheme'),
  })
})

it('an empty HOLDFAST_STORE is refused even if a config file names a store, but --store overrides it', () => {
  const files = [writeConfigFile('{"store":"sqlite:/user"}')]

  expect(() => chooseStore(undefined, { HOLDFAST_STORE: ' ' }, files)).toThrow('HOLDFAST_STORE is empty')
  expect(chooseStore('sqlite:/flag', { HOLDFAST_STORE: '' }, files).url).toBe('sqlite:/flag')
})
