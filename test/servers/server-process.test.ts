// The process handling that all test servers share.
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { createServerFolder } from './folders.js'
import { isProcessAlive } from './ps.js'
import { ServerProcess } from './server-process.js'

function shell(script: string, program = 'sh') {
  const folder = createServerFolder('shell')
  const server = new ServerProcess({ program, args: ['-c', script], folder })
  onTestFinished(() => server.stop())
  return { server, folder, log: () => readFileSync(join(folder, 'log'), 'utf8') }
}

it('a server that ends before it is ready rejects with its output', async () => {
  const { server } = shell('echo the port is taken >&2; exit 1')
  await expect(server.start(() => false)).rejects.toThrow(/sh does not start .*has ended.*\nthe port is taken/)
})

it('a program that cannot be started rejects with the cause', async () => {
  const { server } = shell('', '/no/such/server')
  await expect(server.start(() => false)).rejects.toThrow(/server does not start .*ENOENT/)
})

it('killWithChildren ends the children of the server too', async () => {
  const { server, log } = shell('sleep 600 & echo $!; wait')
  await server.start(() => log().endsWith('\n'))
  const child = Number(log())
  expect(isProcessAlive(child)).toBe(true)
  await server.killWithChildren()
  expect([isProcessAlive(child), server.pid]).toEqual([false, undefined])
})

it('stop ends a frozen server with a signal that it handles, and removes its folder', async () => {
  const { server, folder, log } = shell('trap exit TERM; echo ready; while :; do sleep 0.1; done')
  await server.start(log)
  await server.freeze()
  await server.stop('SIGTERM')
  expect([server.pid, existsSync(folder)]).toEqual([undefined, false])
})
