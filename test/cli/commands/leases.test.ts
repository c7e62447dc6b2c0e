// `ls`, `show`, `watch` and `revoke`, and the default store.
import { existsSync, statSync } from 'node:fs'
import { DatabaseSync } from '@photostructure/sqlite'
import { sqliteStore } from 'holdfast/sqlite'
import { describe, expect, it } from 'vitest'
import { openStoreUrl } from '../../../src/cli/stores/index.js'
import { waitUntil } from '../../servers/waiting.js'
import { CLI_PATH, createWorkspace, releaseHolders, startHolder, waitForWaiter } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

describe('ls', () => {
  it('shows key, holder, token, remaining time, changes and waiters in aligned columns', async () => {
    const at = createWorkspace()
    await at.holdfast('run', 'a', '--', 'true')
    const run = await startHolder(at, 'a', '--holder', 'first')
    await startHolder(at, 'longer/key', '--holder', 'x')
    const waiting = at.start('run', 'a', '--holder', 'second', '--wait', 'forever', '--', 'true')
    await waitForWaiter(at, 'a', 'second')
    const { stdout, code } = await runCliInProcess(at, 'ls')
    expect(code).toBe(0)
    const [heading = '', ...rows] = stdout.trimEnd().split('\n')
    expect(heading).toMatch(/^KEY +HOLDER +TOKEN +LEFT +CHANGES +WAITING +HELD$/)
    expect(rows).toHaveLength(2)
    expect(rows[0]).toMatch(/^a +first +\d+ +[\d.]+ s +2 +second +[\d.]+ \w+$/)
    expect(rows[1]).toMatch(/^longer\/key +x +\d+ +[\d.]+ s +1 +- +[\d.]+ \w+$/)
    expect(rows[0]?.indexOf('first')).toBe(heading.indexOf('HOLDER'))
    expect(rows[1]?.indexOf('x', 'longer/key'.length)).toBe(heading.indexOf('HOLDER'))
    releaseHolders(at)
    expect((await run.exited).code).toBe(0)
    expect((await waiting.exited).code).toBe(0)
  })

  it('prints JSON without the claims, which are secrets, and takes a prefix and --all', async () => {
    const at = createWorkspace()
    await startHolder(at, 'jobs/one', '--holder', 'me')
    await at.holdfast('run', 'jobs/two', '--', 'true')
    const list = async (...args: string[]) =>
      JSON.parse((await runCliInProcess(at, 'ls', '--json', ...args)).stdout) as Record<string, unknown>[]
    const [record] = await list()
    expect(record).toMatchObject({
      key: 'jobs/one',
      state: 'held',
      holder: 'me',
      changes: 1,
      revoked: false,
      waiters: [],
      ttlMs: 30_000,
    })
    expect(record).not.toHaveProperty('claim')
    expect(await list('--prefix', 'other/')).toEqual([])
    expect((await list('--all', '--prefix', 'jobs/')).map(({ key, state }) => [key, state])).toEqual([
      ['jobs/one', 'held'],
      ['jobs/two', 'free'],
    ])
  })

  it('escapes control characters, and keeps different names distinct', async () => {
    const at = createWorkspace()
    await startHolder(at, 'red \x1b[31m\u202e\n', '--holder', 'a\tb')
    await startHolder(at, 'red \\u{1b}')
    const { stdout } = await runCliInProcess(at, 'ls')
    expect(stdout).not.toMatch(/[^\x20-\x7e\n]/)
    expect(stdout).toContain('red \\u{1b}[31m\\u{202e}\\u{a}')
    expect(stdout).toContain('a\\u{9}b')
    expect(stdout).toContain('red \\\\u{1b}')
    expect(stdout.trimEnd().split('\n')).toHaveLength(3)
  })
})

describe('show', () => {
  it('shows a lease that is held, and one that is free', async () => {
    const at = createWorkspace()
    const run = await startHolder(at, 'k', '--holder', 'me')
    const held = await runCliInProcess(at, 'show', 'k')
    expect(held.stdout).toMatch(
      /^key {10}k\nstate {8}held\nholder {7}me\ntoken {8}\d+\nleft {9}[\d.]+ s of 30 s\nheld for .*\nchanges {6}1\nwaiting {6}-\n$/,
    )
    releaseHolders(at)
    await run.exited
    expect((await runCliInProcess(at, 'show', 'k')).stdout).toMatch(/state {8}free\nlast holder {2}me\n/)
    expect(JSON.parse((await runCliInProcess(at, 'show', 'k', '--json')).stdout)).toMatchObject({
      key: 'k',
      state: 'free',
      remainingMs: 0,
    })
  })

  it('exits with 1 for a key that the store does not know', async () => {
    const { code, stdout, stderr } = await runCliInProcess(createWorkspace(), 'show', 'no such key')
    expect({ code, stdout, stderr }).toEqual({
      code: 1,
      stdout: '',
      stderr:
        'holdfast: the store has no record of the key "no such key": check the store URL, and the name with holdfast ls --all\n',
    })
  })
})

describe('watch', () => {
  it('prints a line at each change until Ctrl-C, and then exits with 0', async () => {
    const at = createWorkspace()
    const watch = at.start('watch', 'k')
    await waitUntil('it has started', () => watch.stdout().includes('unknown'))
    const run = await startHolder(at, 'k', '--holder', 'me', '--ttl', '1h')
    await waitUntil('it shows the holder', () =>
      /k {2}held by me \(token \d+, 1 change, .* left\)\n/.test(watch.stdout()),
    )
    await runCliInProcess(at, 'revoke', 'k')
    await waitUntil('it shows the revocation', () => /, revoked\)\n/.test(watch.stdout()))
    releaseHolders(at)
    await run.exited
    await waitUntil('it shows that the key is free', () => /k {2}free \(token \d+, 1 change\)\n/.test(watch.stdout()))
    watch.kill('SIGINT')
    expect(await watch.exited).toMatchObject({ code: 0, stderr: '' })
    expect(watch.stdout().trimEnd().split('\n')).toHaveLength(4)
  })

  it('prints JSON, one object a line', async () => {
    const at = createWorkspace()
    const watch = at.start('watch', 'k', '--json')
    await waitUntil('it has started', () => watch.stdout() === 'null\n')
    await at.holdfast('run', 'k', '--holder', 'me', '--', 'true')
    await waitUntil('it shows the change', () => watch.stdout().split('\n').length > 2)
    expect(JSON.parse(watch.stdout().trimEnd().split('\n').at(-1) ?? '')).toMatchObject({
      key: 'k',
      holder: 'me',
      changes: 1,
    })
    watch.kill('SIGTERM')
    expect((await watch.exited).code).toBe(0)
  })

  it('exits silently when its output pipe is closed', async () => {
    const at = createWorkspace()
    const reader = '{ head -n 1; exec <&-; touch closed; }'
    const piped = at.spawn('sh', ['-c', `"${process.execPath}" "${CLI_PATH}" watch k | ${reader}; echo done`])
    await waitUntil('the pipe is closed', () => existsSync(at.file('closed')))
    await at.holdfast('run', 'k', '--', 'true')
    await piped.exited
    expect(piped.stdout()).toMatch(/unknown\ndone\n$/)
    expect(piped.stderr()).toBe('')
  })
})

describe('revoke', () => {
  it('says when the lease expires, and keeps other processes out until then', async () => {
    const at = createWorkspace()
    // The holder learns of the revocation at its renewal, which must come after all the checks.
    const run = await startHolder(at, 'k', '--holder', 'me', '--ttl', '1h')
    const { code, stdout, stderr } = await runCliInProcess(at, 'revoke', 'k')
    expect({ code, stderr }).toEqual({ code: 0, stderr: '' })
    expect(stdout).toMatch(
      /^revoked k, held by me with token \d+: it cannot be renewed any more, and expires in [\d.]+ \w+ at the latest\n$/,
    )
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)
    expect((await runCliInProcess(at, 'ls')).stdout).toContain('(revoked)')
    run.kill('SIGKILL')
  })

  it('--force frees the key at once, and warns that exclusion is broken', async () => {
    const at = createWorkspace()
    await startHolder(at, 'k', '--holder', 'me')
    const { code, stdout, stderr } = await runCliInProcess(at, 'revoke', 'k', '--force')
    expect(code).toBe(0)
    expect(stdout).toMatch(/^freed k, held by me with token \d+\n$/)
    expect(stderr).toMatch(/^holdfast: warning: mutual exclusion is broken.*\n$/)
    expect((await at.holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(0)
  })

  it('exits with 1 when the key is not held', async () => {
    expect(await runCliInProcess(createWorkspace(), 'revoke', 'k')).toMatchObject({
      code: 1,
      stdout: '',
      stderr: 'holdfast: "k" is not held: list the held keys with holdfast ls\n',
    })
  })
})

describe('the store', () => {
  it('is by default a file in a private folder, whose path is printed on stderr', async () => {
    const at = createWorkspace()
    const env = { ...at.env, HOLDFAST_STORE: undefined }
    const run = await at.spawn(process.execPath, [CLI_PATH, 'run', 'k', '--', 'true'], env).exited
    const path = at.file('.local/state/holdfast/leases.db')
    expect(run).toMatchObject({
      code: 0,
      stderr: `holdfast: using sqlite:${path} (choose another store with --store or HOLDFAST_STORE)\n`,
    })
    expect(existsSync(path)).toBe(true)
    expect(statSync(at.file('.local/state/holdfast')).mode & 0o777).toBe(0o700)

    const elsewhere = { ...env, XDG_STATE_HOME: at.file('state ü%') }
    expect((await at.spawn(process.execPath, [CLI_PATH, 'run', 'other', '--', 'true'], elsewhere).exited).code).toBe(0)
    expect(existsSync(at.file('state ü%/holdfast/leases.db'))).toBe(true)
    const { stdout } = await at.spawn(process.execPath, [CLI_PATH, 'ls', '--all'], elsewhere).exited
    expect(stdout).toMatch(/\nother /)
    expect(stdout).not.toMatch(/\nk /)
  })

  it('is named by run --quiet only when that creates the default file', async () => {
    const at = createWorkspace()
    const run = async () => (await at.holdfast('run', 'k', '--quiet', '--', 'true')).stderr
    expect(await run()).toBe('')
    at.env.HOLDFAST_STORE = undefined
    expect([await run(), await run()]).toEqual([expect.stringMatching(/^holdfast: using sqlite:.*\n$/), ''])
  })

  it.each(['elect k', 'schedule k @yearly'])(
    'is named by %s --quiet although the default file exists',
    async (words) => {
      const at = createWorkspace()
      at.env.HOLDFAST_STORE = undefined
      await at.holdfast('run', 'other', '--', 'true')
      const job = at.start(...words.split(' '), '--quiet', '--', 'sleep', '600')
      await waitUntil('it names the file', () => job.stderr().startsWith('holdfast: using sqlite:'))
    },
  )

  it('is the one of --store rather than that of HOLDFAST_STORE', async () => {
    const at = createWorkspace()
    expect((await at.holdfast('run', 'k', '--store', 'sqlite:here.db', '--', 'true')).code).toBe(0)
    expect(existsSync(at.file('here.db'))).toBe(true)
    expect(existsSync(at.file('leases.db'))).toBe(false)
  })

  it('that is no database is refused with 69, in one line', async () => {
    const at = createWorkspace()
    at.script(
      'leases.db',
      'this is no database, but a text that is long enough to be looked at by SQLite as if it were one, and more. '.repeat(
        20,
      ),
    )
    const { code, stderr } = await at.holdfast('ls')
    expect(code).toBe(69)
    expect(stderr).toMatch(/^holdfast: .*\n$/)
  })

  it('HOLDFAST_DEBUG adds where a failure came from', async () => {
    const at = createWorkspace()
    const env = { ...at.env, HOLDFAST_DEBUG: '1' }
    const { stderr } = await at.spawn(process.execPath, [CLI_PATH, 'show', 'k'], env).exited
    expect(stderr).toMatch(/\n +at /)
  })
})

describe('a lease of an application', () => {
  async function acquire(path: string): Promise<void> {
    const store = sqliteStore({ path, Database: DatabaseSync })
    await store.acquire({ key: 'k', claim: 'c', holder: 'app', ttlMs: 3_600_000, meta: { step: 2 } })
    await store.close()
  }

  it('is shown with its meta', async () => {
    const at = createWorkspace()
    await acquire(at.file('leases.db'))
    expect((await at.holdfast('show', 'k')).stdout).toMatch(/^meta +\{"step":2\}$/m)
  })

  it('can be revoked through a store that was opened before the file existed', async () => {
    const path = createWorkspace().file('leases.db')
    const { store } = await openStoreUrl(`sqlite:${path}`, { reads: true })
    expect([await store.revoke('k'), existsSync(path)]).toEqual([null, false])
    await acquire(path)
    await store.revoke('k')
    expect(await store.inspect('k')).toMatchObject({ holder: 'app', revoked: true })
    await store.close()
  })
})
