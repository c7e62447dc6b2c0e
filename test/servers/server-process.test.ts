// `ServerProcess` starts and stops the processes of all test servers. Here, shell scripts stand in for the servers.
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { createServerFolder } from './folders.js'
import { isProcessAlive } from './ps.js'
import { ServerProcess } from './server-process.js'

function createShellServer(script: string, program = 'sh') {
  const folder = createServerFolder('shell')
  const server = new ServerProcess({ program, args: ['-c', script], folder })
  onTestFinished(() => server.stop())
  return { server, folder, readLog: () => readFileSync(join(folder, 'log'), 'utf8') }
}

it('start() rejects with the output of a server that exits before it is ready', async () => {
  const { server } = createShellServer('echo the port is taken >&2; exit 1')

  await expect(server.start(() => false)).rejects.toThrow(/sh does not start .*has ended.*\nthe port is taken/)
})

it('start() rejects with the cause if the program cannot be spawned', async () => {
  const { server } = createShellServer('', '/no/such/server')

  await expect(server.start(() => false)).rejects.toThrow(/server does not start .*ENOENT/)
})

it('killWithChildren() kills both the server and its child process', async () => {
  // The script prints the pid of its child.
  const { server, readLog } = createShellServer('sleep 600 & echo $!; wait')
  await server.start(() => readLog().endsWith('\n'))
  const childPid = Number(readLog())
  expect(isProcessAlive(childPid)).toBe(true)

  await server.killWithChildren()

  expect(isProcessAlive(childPid)).toBe(false)
  expect(server.pid).toBeUndefined()
})

// A frozen process cannot run its signal handler, so stop() would hang unless it also resumed the process.
it('stop() ends a frozen server that handles the signal, and removes its folder', async () => {
  const { server, folder, readLog } = createShellServer('trap exit TERM; echo ready; while :; do sleep 0.1; done')
  await server.start(readLog)
  await server.freeze()

  await server.stop('SIGTERM')

  expect(server.pid).toBeUndefined()
  expect(existsSync(folder)).toBe(false)
})
