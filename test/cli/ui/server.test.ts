// `holdfast ui` as a server: whom it answers, and what it reveals.
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { get } from 'node:http'
import { expect, it, onTestFinished } from 'vitest'
import { requires } from '../../servers/programs.js'
import { RedisServer } from '../../servers/redis.js'
import { waitUntil } from '../../servers/waiting.js'
import { createWorkspace, startHolder } from '../harness.js'

async function statusFor(port: string, host: string): Promise<number> {
  const [response] = await once(get({ host: '127.0.0.1', port, path: '/?data=list', headers: { host } }), 'response')
  return response.resume().statusCode
}

it('it answers only to its own host names, has no actions, hides the password, and names a taken port', async () => {
  const redis = await RedisServer.start('--requirepass', 'hunter2')
  onTestFinished(() => redis.stop())
  const at = createWorkspace()
  at.env.HOLDFAST_STORE = `redis://:hunter2@127.0.0.1:${redis.port}`
  const ui = at.start('ui', '--port', '0')
  await startHolder(at, 'backup')
  const port = await waitUntil('it listens', () => /localhost:(\d+)/.exec(ui.stdout())?.[1])
  const hosts = [`localhost:${port}`, '127.0.0.1:9000', `other.test:${port}`, 'localhost.other.test']
  expect(await Promise.all(hosts.map((host) => statusFor(port, host)))).toEqual([200, 200, 403, 403])

  const url = `http://127.0.0.1:${port}/`
  const answer = await (await fetch(`${url}?data=key&key=backup`)).text()
  expect(JSON.parse(answer)).toMatchObject({ store: expect.stringContaining(String(redis.port)), hasActions: false })
  expect(answer + ui.stdout() + ui.stderr()).not.toContain('hunter2')
  const action = await fetch(`${url}?key=backup`, { method: 'POST', headers: { 'x-holdfast-action': 'free' } })
  expect(action.status).toBe(403)

  const second = await at.holdfast('ui', '--port', port)
  expect(second).toMatchObject({ code: 69, stderr: expect.stringMatching(/EADDRINUSE.*choose another with --port/) })
  ui.kill('SIGTERM')
  expect(await ui.exited).toMatchObject({ code: 0, stderr: '' })
})

it('it listens on 127.0.0.1 only', async () => {
  requires('linux')
  const ui = createWorkspace().start('ui', '--port', '0')
  const port = await waitUntil('it listens', () => /localhost:(\d+)/.exec(ui.stdout())?.[1])
  const listening = new RegExp(`(\\w+):${Number(port).toString(16).toUpperCase().padStart(4, '0')} 0+:0000 0A`, 'g')
  expect(Array.from(readFileSync('/proc/net/tcp', 'utf8').matchAll(listening), ([, address]) => address)).toEqual([
    '0100007F',
  ])
})

it('a wrong port, and a store for the demo, are refused', async () => {
  const at = createWorkspace()
  expect(await at.holdfast('ui', '--port', 'http')).toMatchObject({
    code: 64,
    stderr: expect.stringContaining('--port must'),
  })
  expect(await at.holdfast('ui', '--demo', '--store', 'sqlite:a.db')).toMatchObject({ code: 64 })
})

it('actions reach a SQLite file that was created after the web UI had started', async () => {
  const at = createWorkspace()
  const ui = at.start('ui', '--actions', '--port', '0')
  const port = await waitUntil('it listens', () => /localhost:(\d+)/.exec(ui.stdout())?.[1])
  at.start('schedule', 'mail', '--every', '1s', '--', 'sh', '-c', 'echo x >> sent')
  await waitUntil('a run', () => at.lines('sent').length > 0)
  const isPausedAfter = async (action: string) => {
    await fetch(`http://127.0.0.1:${port}/?key=mail`, { method: 'POST', headers: { 'x-holdfast-action': action } })
    return Boolean(JSON.parse((await at.holdfast('show', 'mail', '--json')).stdout).scheduleDetails.pausedAt)
  }
  expect([await isPausedAfter('pause'), await isPausedAfter('resume')]).toEqual([true, false])
})
