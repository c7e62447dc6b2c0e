// `holdfast run`: what the command inherits, how long the key is held, exit codes, and messages for bad usage.
import { existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { requires } from '../../servers/programs.js'
import { waitUntil } from '../../servers/waiting.js'
import { CLI_PATH, createWorkspace } from '../harness.js'
import { runCliInProcess } from '../in-process.js'

describe('run', () => {
  it('gives the command its key, token and holder, its arguments and its streams', async () => {
    const { start } = createWorkspace()
    const script = 'cat; echo "$HOLDFAST_KEY|$HOLDFAST_TOKEN|$HOLDFAST_HOLDER|$1|$2"; echo err >&2'

    const run = start('run', 'nightly report', '--holder', 'me', '--', 'sh', '-c', script, 'x', '--ttl', 'a  b')

    run.write('from stdin\n')
    run.endInput()
    const { code, stdout, stderr } = await run.exited

    expect(stdout).toMatch(/^from stdin\nnightly report\|[1-9]\d*\|me\|--ttl\|a {2}b\n$/)
    expect(stderr).toBe('err\n')
    expect(code).toBe(0)
  })

  it.each([
    ['exit 0', 0],
    ['exit 7', 7],
    ['exit 255', 255],
    ['kill -9 $$', 137],
    ['kill -TERM $$', 143],
  ])('after the command "%s", exits with %i', async (script, code) => {
    expect((await createWorkspace().holdfast('run', 'k', '--', 'sh', '-c', script)).code).toBe(code)
  })

  it('passes everything after the first -- to the command, including another --', async () => {
    const { stdout } = await createWorkspace().holdfast('run', 'k', '--', 'printf', '[%s]', 'test', '--', '--grep', 'x')

    expect(stdout).toBe('[test][--][--grep][x]')
  })

  it('passes inherited file descriptors above stderr to the command, with the same numbers', async () => {
    requires('linux')
    const { spawn, script, read, env } = createWorkspace()
    const command = `"${process.execPath}" "${CLI_PATH}" run k -- sh -c 'cat <&3; cat <&5; cat <&9; echo out >&8'`
    // Descriptors 3 and 5 read files, 8 writes one, and 9 reads a pipe.
    const caller = script('caller', `echo a >a; echo b >b; echo c | ${command} 3<a 5<b 8>d 9<&0 </dev/null`)

    const { stdout, stderr } = await spawn('sh', caller.slice(1), env).exited

    expect(stdout).toBe('a\nb\nc\n')
    expect(stderr).toBe('')
    expect(read('d')).toBe('out\n')
  })

  it('exits like a shell with 127 for a missing command and 126 for one that cannot be executed', async () => {
    const { holdfast, folder, file, env } = createWorkspace()
    mkdirSync(file('unreadable'), { mode: 0o400 }) // root can search it anyway
    env.PATH += `:${file('unreadable')}`

    const missing = await holdfast('run', 'k', '--', 'no-such-command')
    expect(missing).toMatchObject({
      code: 127,
      stderr: 'holdfast: "no-such-command" was not found: check its name and PATH\n',
    })

    const shellLine = await holdfast('run', 'k', '--', 'make all')
    expect(shellLine.stderr).toBe(
      'holdfast: "make all" was not found; to run a shell command, write sh -c "make all"\n',
    )

    expect((await holdfast('run', 'k', '--', folder)).code).toBe(126)

    // The lease was released immediately.
    expect((await holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(0)
  })

  it('passes on variables with unusual names, overrides HOLDFAST_KEY, and adds no NODE variable', async () => {
    const { spawn, env } = createWorkspace()
    const callerEnv = {
      ...env,
      NODE_OPTIONS: undefined,
      NODE_COMPILE_CACHE: undefined,
      'a.b-c': 'x y',
      HOLDFAST_KEY: 'not this',
    }
    const printEnv =
      'JSON.stringify([process.env["a.b-c"], process.env.HOLDFAST_KEY, Object.keys(process.env).filter((name) => name.startsWith("NODE"))])'

    const args = [CLI_PATH, 'run', 'k', '--', process.execPath, '-p', printEnv]
    const { stdout } = await spawn(process.execPath, args, callerEnv).exited

    const [unusualValue, key, nodeVariables] = JSON.parse(stdout)
    expect(unusualValue).toBe('x y')
    expect(key).toBe('k')
    expect(nodeVariables).toEqual([])
  })

  it('exits with 75 and names the holder if the key is still held when --wait runs out', async () => {
    const { start, holdfast, file } = createWorkspace()
    const script = 'touch started; while [ ! -e go ]; do sleep 0.05; done'
    const first = start('run', 'k', '--holder', 'first', '--', 'sh', '-c', script)
    await waitUntil('the first command runs', () => existsSync(file('started')))

    const second = await holdfast('run', 'k', '--wait', '0s', '--', 'touch', 'second')
    expect(second.code).toBe(75)
    expect(second.stderr).toMatch(/^holdfast: "k" is held by first.*\n$/)
    expect(existsSync(file('second'))).toBe(false)

    const third = start('run', 'k', '--wait', 'forever', '--', 'true')
    writeFileSync(file('go'), '')
    expect((await first.exited).code).toBe(0)
    expect((await third.exited).code).toBe(0)
  })

  it("holds the lease until the command's background processes have exited", async () => {
    const { start, holdfast, file, lines } = createWorkspace()
    const script = '(while [ ! -e go ]; do sleep 0.05; done; echo left >> order) & exit 3'
    const run = start('run', 'k', '--', 'sh', '-c', script)

    await waitUntil('run reports the background processes', () => run.stderr().includes('its background processes'))
    expect((await holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)

    const next = start('run', 'k', '--wait', '1m', '--', 'sh', '-c', 'echo next >> order')
    writeFileSync(file('go'), '')
    expect((await run.exited).code).toBe(3)
    expect((await next.exited).code).toBe(0)
    expect(lines('order')).toEqual(['left', 'next'])
  })

  it('keeps the key held for --min-hold after the command has exited, even beyond the TTL', async () => {
    const { holdfast } = createWorkspace()

    const result = await holdfast('run', 'k', '--ttl', '30s', '--min-hold', '1h', '--', 'true')
    expect(result.code).toBe(0)

    const record = JSON.parse((await holdfast('show', 'k', '--json')).stdout) as { state: string; remainingMs: number }
    expect(record.state).toBe('held')
    expect(record.remainingMs).toBeGreaterThan(3_000_000) // 50 minutes
    expect((await holdfast('run', 'k', '--wait', '0s', '--', 'true')).code).toBe(75)
  })

  it('frees the key once --min-hold has passed, even if the TTL is longer', async () => {
    const { holdfast } = createWorkspace()
    expect((await holdfast('run', 'k', '--ttl', '1h', '--min-hold', '1s', '--', 'true')).code).toBe(0)

    const next = await holdfast('run', 'k', '--wait', '20s', '--', 'true')

    expect(next.code).toBe(0)
    expect(next.stderr).toBe('')
  })

  it('exits with 69 when the store cannot be reached, and does not run the command', async () => {
    const { holdfast, file } = createWorkspace()

    const result = await holdfast('run', 'k', '--store', `sqlite:${file('no/such/folder/x.db')}`, '--', 'touch', 'ran')

    expect(result.code).toBe(69)
    expect(result.stderr).toMatch(/^holdfast: .*\n$/)
    expect(existsSync(file('ran'))).toBe(false)
  })
})

describe('run validates its arguments before it opens the store', () => {
  it.each<[string, string[], RegExp]>([
    ['a TTL that is not a number', ['--ttl', 'NaN'], /--ttl must be a duration .*"NaN"/],
    ['a fraction of a millisecond', ['--ttl', '0.5ms'], /--ttl must be a whole number of milliseconds; got "0.5ms"/],
    ['a number without a unit', ['--ttl', '30'], /--ttl needs a unit: write 30s .* or 30ms/],
    ['a negative TTL', ['--ttl=-5s'], /--ttl must be a duration .*"-5s"/],
    ['a TTL below 3s', ['--ttl', '2999ms'], /--ttl must be at least 3s, got 2999ms/],
    [
      'a duration that is too large for a safe integer',
      ['--ttl', '99999999999999h'],
      /--ttl must be a whole number of milliseconds/,
    ],
    ['a negative wait', ['--wait=-1s'], /--wait must be a duration .*"-1s"/],
    ['a wait without a unit', ['--wait', '5'], /--wait needs a unit: write 5s/],
    ['an unknown unit', ['--wait', '1y'], /--wait has the unknown unit "y": use ms, s, m, h, d or w/],
    [
      'a grace period above the margin minus 250ms',
      ['--ttl', '3s', '--grace', '751ms'],
      /--grace must be at most 750ms with --ttl 3s .* got 751ms/,
    ],
    ['a timeout of 0s', ['--timeout', '0s'], /--timeout must be longer than 0s/],
    ['a grace period without a unit', ['--grace', '1'], /--grace needs a unit/],
    ['a min-hold that is not a duration', ['--min-hold', 'long'], /--min-hold must be a duration .*"long"/],
    ['an empty holder', ['--holder', ''], /--holder must not be empty/],
    ['a holder that is too long', ['--holder', 'x'.repeat(257)], /holder must be at most 256 characters/],
    ['an unknown option', ['--tll', '3s'], /unknown option '--tll' \(Did you mean --ttl\?\)/],
    ['an option without its value', ['--holder'], /--holder needs a value, but is followed by --\n/],
    ['an option in place of a value', ['--wait', '--ttl', '3s'], /--wait needs a value, but is followed by --ttl/],
    ['an unknown store', ['--store', 'couchdb://user:secret@host'], /unknown store scheme couchdb:/],
  ])('rejects %s with exit code 64 and a one-line error', async (_, options, message) => {
    const workspace = createWorkspace()

    const result = await runCliInProcess(workspace, 'run', 'k', ...options, '--', 'touch', 'ran')

    expect(result.stderr).toMatch(message)
    expect(result.stderr).not.toContain('secret')
    expect(result.stderr.trimEnd().split('\n')).toHaveLength(1)
    expect(result.code).toBe(64)
    expect(existsSync(workspace.file('ran'))).toBe(false)
    expect(existsSync(workspace.file('leases.db'))).toBe(false)
  })

  it.each<[string, string[], RegExp]>([
    ['an empty key', ['', '--', 'true'], /KEY must not be empty/],
    ['a key that is too long', ['é'.repeat(257), '--', 'true'], /KEY must be at most 512 bytes of UTF-8; got 514/],
    ['a command without --', ['k', 'true'], /put -- before the command/],
    ['a missing command', ['k', '--'], /the command after -- is missing/],
    ['an empty command', ['k', '--', ''], /the command after -- is missing/],
    ['an empty argument list', [], /KEY is missing/],
    ['a forgotten key', ['--', 'nice', 'touch', 'ran'], /KEY is missing/],
    ['a forgotten key after an option', ['--wait', '0s', '--', 'nice', 'touch', 'ran'], /KEY is missing/],
    [
      'a forgotten -- before a command that has its own --',
      ['k', 'touch', 'ran', '--', 'x'],
      /only KEY before the first --.*"k" "touch" "ran"/,
    ],
    ['a key of several words', ['nightly', 'report', '--', 'touch', 'ran'], /only KEY .*"nightly" "report"/],
  ])('rejects %s with exit code 64', async (_, args, message) => {
    const workspace = createWorkspace()

    const result = await runCliInProcess(workspace, 'run', ...args)

    expect(result.stderr).toMatch(message)
    expect(result.code).toBe(64)
    expect(existsSync(workspace.file('leases.db'))).toBe(false)
  })

  it('accepts the shortest TTL with the longest grace period', async () => {
    const { holdfast } = createWorkspace()

    const { code, stderr } = await holdfast('run', 'k', '--ttl', '3s', '--grace', '750ms', '--', 'true')

    // A busy machine can lose such a short lease (exit code 79), which also shows that the options were accepted.
    expect([0, 79], stderr).toContain(code)
  })
})
