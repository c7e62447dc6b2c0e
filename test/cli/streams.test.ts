// The CLI's stdout and stderr can be shared with other processes, full, or closed. It must not make a shared pipe
// non-blocking, and a full or closed stream must neither delay the killing of COMMAND nor change the exit code.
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

/** Starts `holdfast` through a shell. `line` has the arguments and redirections. */
const startInShell = (workspace: Workspace, line: string): RunningProcess =>
  workspace.spawn('sh', ['-c', `exec ${NODE} "${CLI_PATH}" ${line}`])

/** Creates the named pipe `pipe`, and returns a non-blocking descriptor for both of its ends. */
function openPipe(workspace: Workspace, onTestFinished: OnTestFinished): number {
  execFileSync('mkfifo', [workspace.file('pipe')])
  const fd = openSync(workspace.file('pipe'), constants.O_RDWR | constants.O_NONBLOCK)
  onTestFinished(() => closeSync(fd))
  return fd
}

function repeatUntilWouldBlock(transfer: () => void): void {
  try {
    for (;;) transfer()
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EAGAIN') throw error
  }
}

/** Returns a function that empties the pipe, and returns all text that has arrived so far. */
function createPipeReader(fd: number): () => string {
  const buffer = Buffer.alloc(4096)
  let text = ''
  return () => {
    repeatUntilWouldBlock(() => {
      text += buffer.toString('utf8', 0, readSync(fd, buffer))
    })
    return text
  }
}

it('output that is larger than the buffer of a non-blocking pipe arrives complete', async ({
  expect,
  onTestFinished,
}) => {
  const workspace = createWorkspace(onTestFinished)
  const read = createPipeReader(openPipe(workspace, onTestFinished))
  const text = Array.from({ length: 50_000 }, (_, index) => index).join()
  writeFileSync(workspace.file('text'), text)
  writeFileSync(
    workspace.file('writer.mjs'),
    `import { readFileSync } from 'node:fs'
    import { leavePipesBlocking } from '${new URL('../../build/modules/cli/streams.js', import.meta.url)}'
    process.stdout // makes the pipe non-blocking
    leavePipesBlocking()
    process.stdout.write(readFileSync('text'))`,
  )

  const writer = workspace.spawn('sh', ['-c', `exec ${NODE} writer.mjs >pipe`])
  await waitUntil('the writer has exited', () => read() !== '' && !isProcessAlive(writer.pid))

  expect(read().length).toBe(text.length)
  expect(read()).toBe(text)
})

describe.concurrent('while holdfast waits for the key or the next run', () => {
  requires('linux')
  // The store is Redis because its clients use `process.stderr` when they load, which makes a pipe non-blocking.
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
  ] as const)('%s leaves %s blocking', async ([commandLine, , redirection], { expect, onTestFinished }) => {
    const workspace = createWorkspace(onTestFinished)
    workspace.env.HOLDFAST_STORE = `redis://127.0.0.1:${server.port}`
    openPipe(workspace, onTestFinished)

    const [command, key = ''] = commandLine.split(' ')
    if (command !== 'schedule') await startHolder(workspace, key)
    const { pid } = startInShell(workspace, `${commandLine} -- true ${redirection}`)
    await waitUntil('holdfast is waiting', async () =>
      /waitedMs|"schedule"/.test((await workspace.holdfast('show', key, '--json')).stdout),
    )

    for (const fd of [1, 2]) {
      // The kernel prints a descriptor's flags in octal.
      const [, flags = ''] = /^flags:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/fdinfo/${fd}`, 'utf8')) ?? []
      expect(Number.parseInt(flags, 8) & constants.O_NONBLOCK).toBe(0)
    }
  })
})

describe.concurrent('with a full stderr', () => {
  /** A command that ignores SIGTERM, and writes its pid to a file. */
  const STUBBORN_SHELL = `sh -c 'trap "" TERM; echo $$ > pid; exec sleep 600'`

  /** Starts `run` with a full pipe as its stderr. `prefix` is shell code that runs first, with the same stderr. */
  async function startWithFullStderr(
    onTestFinished: OnTestFinished,
    options: string,
    { prefix = '', command = STUBBORN_SHELL } = {},
  ) {
    const workspace = createWorkspace(onTestFinished)
    const fd = openPipe(workspace, onTestFinished)
    repeatUntilWouldBlock(() => writeSync(fd, Buffer.alloc(4096)))

    const run = workspace.spawn('sh', [
      '-c',
      `exec 2>pipe; ${prefix} exec ${NODE} "${CLI_PATH}" run k ${options} -- ${command}`,
    ])
    const commandPid = await waitUntil('the command runs', () => Number(workspace.read('pid')) || false)

    const read = createPipeReader(fd)
    const readUntil = (text: string) => waitUntil(`stderr has "${text}"`, () => read().includes(text))
    return { workspace, run, commandPid, readUntil }
  }

  /** The same command in Node, which makes the pipe non-blocking when it reads `process.stderr`. */
  const STUBBORN_NODE = `${NODE} -e 'process.stderr; process.on("SIGTERM", () => {})
    setInterval(() => {}, 1e6); fs.writeFileSync("pid", String(process.pid))'`

  it.for([
    ['blocking', STUBBORN_SHELL],
    ['non-blocking', STUBBORN_NODE],
  ])(
    'the watchdog kills COMMAND after holdfast was killed, and its message is not lost (%s pipe)',
    async ([, command], { onTestFinished }) => {
      const { run, commandPid, readUntil } = await startWithFullStderr(onTestFinished, '--ttl 1h --grace 100ms', {
        command,
      })

      run.kill('SIGKILL')

      await waitUntil('the command is killed', () => !isProcessAlive(commandPid))
      await readUntil('is gone: stopping its command')
    },
  )

  it('the watchdog kills COMMAND if holdfast is frozen', async ({ onTestFinished }) => {
    const { workspace, run, commandPid } = await startWithFullStderr(onTestFinished, SHORT_TTL.join(' '))

    await freezeHolder(workspace, run.pid)

    await waitUntil('the command is killed', () => !isProcessAlive(commandPid))
  })

  // holdfast warns about this URL, so it writes to the full pipe before it starts COMMAND.
  const SET_DOUBTFUL_URL = 'HOLDFAST_STORE="file:$PWD/leases.db?unknown=1";'

  it.for([
    ['blocking', SET_DOUBTFUL_URL],
    [
      'non-blocking',
      // A Node process makes the pipe non-blocking, and is killed before it can restore the flag.
      `${SET_DOUBTFUL_URL} (${NODE} -e 'process.stdout; process.kill(process.pid, "SIGKILL")' >&3; :) 3>&2 2>/dev/null;`,
    ],
  ])(
    'a revoke still stops COMMAND, and no message is lost (%s pipe)',
    async ([, prefix], { expect, onTestFinished }) => {
      const { workspace, run, commandPid, readUntil } = await startWithFullStderr(onTestFinished, SHORT_TTL.join(' '), {
        prefix,
      })

      await workspace.holdfast('revoke', 'k')

      await waitUntil('the command is killed', () => !isProcessAlive(commandPid))
      await readUntil('ignores the parameter')
      await readUntil('COMMAND was terminated')
      expect((await run.exited).code).toBe(79)
    },
  )
})

describe.concurrent('with a closed stdout', () => {
  /** Runs the CLI with a socket as its stdout, and closes that socket before the CLI has started. */
  const PARENT_SCRIPT = `const child = require('node:child_process').spawn(process.execPath, process.argv.slice(1))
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
    const parent = createWorkspace(onTestFinished).spawn(process.execPath, ['-e', PARENT_SCRIPT, CLI_PATH, ...args])

    expect((await parent.exited).code).toBe(code)
  })
})

it('run passes on the exit code of a failed COMMAND even if stdout rejects every write', async ({
  expect,
  onTestFinished,
}) => {
  requires('/dev/full')
  const run = startInShell(createWorkspace(onTestFinished), `run k -- sh -c 'exit 3' >/dev/full`)

  expect((await run.exited).code).toBe(3)
})
