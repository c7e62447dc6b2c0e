// The command's stdout and stderr can be shared with other processes, full, or closed.
import { execFileSync } from 'node:child_process'
import { closeSync, constants, openSync, readFileSync, readSync, writeFileSync, writeSync } from 'node:fs'
import { afterAll, beforeAll, describe, it } from 'vitest'
import { requires } from '../servers/programs.js'
import { RedisServer } from '../servers/redis.js'
import { waitUntil } from '../servers/waiting.js'
import {
  CLI_PATH,
  createWorkspace,
  isProcessAlive,
  type OnTestFinished,
  type RunningProcess,
  SHORT_TTL,
  startHolder,
  type Workspace,
} from './harness.js'
import { freezeHolder } from './store-lock.js'

const NODE = `"${process.execPath}"`

/** `line` has the arguments and redirections. */
const startLine = (at: Workspace, line: string): RunningProcess =>
  at.spawn('sh', ['-c', `exec ${NODE} "${CLI_PATH}" ${line}`])

/** Creates the named pipe `pipe`, and returns a non-blocking descriptor for both of its ends. */
function openPipe(at: Workspace, onTestFinished: OnTestFinished): number {
  execFileSync('mkfifo', [at.file('pipe')])
  const fd = openSync(at.file('pipe'), constants.O_RDWR | constants.O_NONBLOCK)
  onTestFinished(() => closeSync(fd))
  return fd
}

function untilItWouldBlock(transfer: () => void): void {
  try {
    for (;;) transfer()
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') throw error
  }
}

/** Returns a function that empties the pipe, and returns all text that has arrived so far. */
function readerOf(fd: number): () => string {
  const buffer = Buffer.alloc(4096)
  let text = ''
  return () => {
    untilItWouldBlock(() => {
      text += buffer.toString('utf8', 0, readSync(fd, buffer))
    })
    return text
  }
}

it('a text that is larger than a non-blocking pipe arrives whole', async ({ expect, onTestFinished }) => {
  const at = createWorkspace(onTestFinished)
  const read = readerOf(openPipe(at, onTestFinished))
  const text = Array.from({ length: 50_000 }, (_, n) => n).join()
  writeFileSync(at.file('text'), text)
  writeFileSync(
    at.file('writer.mjs'),
    `import { readFileSync } from 'node:fs'
    import { leavePipesBlocking } from '${new URL('../../build/modules/cli/streams.js', import.meta.url)}'
    process.stdout // makes the pipe non-blocking
    leavePipesBlocking()
    process.stdout.write(readFileSync('text'))`,
  )
  const writer = at.spawn('sh', ['-c', `exec ${NODE} writer.mjs >pipe`])
  await waitUntil('the writer has exited', () => read() !== '' && !isProcessAlive(writer.pid))
  expect(read().length).toBe(text.length)
  expect(read()).toBe(text)
})

describe.concurrent('while it waits for its turn', () => {
  requires('linux')
  // The Redis clients use `process.stderr` when they load.
  let server: RedisServer
  beforeAll(async () => {
    server = await RedisServer.start()
  })
  afterAll(() => server.stop())

  it.for([
    ['run a --wait forever', 'a pipe', '>pipe 2>&1'],
    ['elect b', 'a pipe', '>pipe 2>&1'],
    ['schedule c @yearly', 'a pipe', '>pipe 2>&1'],
    ['run d --wait forever', 'sockets', ''],
  ] as const)('%s leaves %s blocking', async ([words, , redirection], { expect, onTestFinished }) => {
    const at = createWorkspace(onTestFinished)
    at.env.HOLDFAST_STORE = `redis://127.0.0.1:${server.port}`
    openPipe(at, onTestFinished)
    const [command, key = ''] = words.split(' ')
    if (command !== 'schedule') await startHolder(at, key)
    const { pid } = startLine(at, `${words} -- true ${redirection}`)
    await waitUntil('it waits', async () =>
      /waitedMs|"schedule"/.test((await at.holdfast('show', key, '--json')).stdout),
    )
    for (const fd of [1, 2]) {
      const [, flags = ''] = /^flags:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/fdinfo/${fd}`, 'utf8')) ?? []
      expect(Number.parseInt(flags, 8) & constants.O_NONBLOCK).toBe(0)
    }
  })
})

describe.concurrent('with a full stderr', () => {
  /** A process that only SIGKILL ends. */
  const STUBBORN = `sh -c 'trap "" TERM; echo $$ > pid; exec sleep 600'`

  /** `prefix` is shell code before the command, which has the same stderr. */
  async function start(onTestFinished: OnTestFinished, options: string, { prefix = '', command = STUBBORN } = {}) {
    const at = createWorkspace(onTestFinished)
    const fd = openPipe(at, onTestFinished)
    untilItWouldBlock(() => writeSync(fd, Buffer.alloc(4096)))
    const run = at.spawn('sh', [
      '-c',
      `exec 2>pipe; ${prefix} exec ${NODE} "${CLI_PATH}" run k ${options} -- ${command}`,
    ])
    const pid = await waitUntil('the command runs', () => Number(at.read('pid')) || false)
    const read = readerOf(fd)
    const readUntil = (words: string) => waitUntil(`stderr has "${words}"`, () => read().includes(words))
    return { at, run, pid, readUntil }
  }

  /** Node makes the pipe non-blocking. */
  const STUBBORN_NODE = `${NODE} -e 'process.stderr; process.on("SIGTERM", () => {})
    setInterval(() => {}, 1e6); fs.writeFileSync("pid", String(process.pid))'`

  it.for([
    ['blocking', STUBBORN],
    ['non-blocking', STUBBORN_NODE],
  ])(
    'that is %s, the watchdog kills COMMAND after holdfast was killed, and no line is lost',
    async ([, command], { onTestFinished }) => {
      const { run, pid, readUntil } = await start(onTestFinished, '--ttl 1h --grace 100ms', { command })
      run.kill('SIGKILL')
      await waitUntil('the command is killed', () => !isProcessAlive(pid))
      await readUntil('is gone: stopping its command')
    },
  )

  it('the watchdog kills COMMAND if holdfast is frozen', async ({ onTestFinished }) => {
    const { at, run, pid } = await start(onTestFinished, SHORT_TTL.join(' '))
    await freezeHolder(at, run.pid)
    await waitUntil('the command is killed', () => !isProcessAlive(pid))
  })

  // Without a store, holdfast names the default file before it starts COMMAND.
  it.for([
    ['blocking', 'unset HOLDFAST_STORE;'],
    [
      'non-blocking',
      `unset HOLDFAST_STORE; (${NODE} -e 'process.stdout; process.kill(process.pid, "SIGKILL")' >&3; :) 3>&2 2>/dev/null;`,
    ],
  ])(
    'that is %s, a revoke still stops COMMAND, and no line is lost',
    async ([, prefix], { expect, onTestFinished }) => {
      const { at, run, pid, readUntil } = await start(onTestFinished, SHORT_TTL.join(' '), { prefix })
      at.env.HOLDFAST_STORE = undefined
      await at.holdfast('revoke', 'k')
      await waitUntil('the command is killed', () => !isProcessAlive(pid))
      await readUntil('using sqlite:')
      await readUntil('COMMAND was terminated')
      expect((await run.exited).code).toBe(79)
    },
  )
})

describe.concurrent('with a closed stdout', () => {
  /** Runs the command with a socket as its stdout, which is closed before the command starts. */
  const PARENT = `const child = require('node:child_process').spawn(process.execPath, process.argv.slice(1))
    child.stdout.destroy()
    child.on('exit', process.exit)`

  it.for<[string, number, string[]]>([
    ['run of a command that fails', 3, ['run', 'k', '--', 'sh', '-c', 'exit 3']],
    ['run of a command that succeeds', 0, ['run', 'k', '--', 'true']],
    ['elect of a missing command', 127, ['elect', 'k', '--', './missing']],
    ['check with a problem', 1, ['check', '--store', 'sqlite:missing/leases.db']],
    ['show of an unknown key', 1, ['show', 'k']],
    ['ls', 0, ['ls']],
  ])('%s exits with %i', async ([, code, args], { expect, onTestFinished }) => {
    const parent = createWorkspace(onTestFinished).spawn(process.execPath, ['-e', PARENT, CLI_PATH, ...args])
    expect((await parent.exited).code).toBe(code)
  })
})

it('a stdout that rejects every write leaves the exit code of a failed COMMAND', async ({ expect, onTestFinished }) => {
  requires('/dev/full')
  const run = startLine(createWorkspace(onTestFinished), `run k -- sh -c 'exit 3' >/dev/full`)
  expect((await run.exited).code).toBe(3)
})
