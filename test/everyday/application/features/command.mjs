// A supervisor keeps `holdfast run` running. The job under the lease replies to each line of input with its token.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { pause } from '../repeat.mjs'

const CLI_PATH = fileURLToPath(new URL('../../../../dist/cli/main.js', import.meta.url))
const ECHO_TOKEN_PER_LINE = 'while read line; do echo "$HOLDFAST_TOKEN"; done'

const preloadFlag = (code) => `--import=data:text/javascript,${encodeURIComponent(code)}`
/** Kills the CLI when the application dies, because that crash stands for a crash of the whole machine. */
const DIE_WITH_PARENT_FLAG = preloadFlag(`
  const die = () => process.kill(process.pid, 'SIGKILL')
  if (process.connected) process.on('disconnect', die).channel.unref()
  else die()`)

const storeUrl = ({ store, storeUrls }) => (store === 'quorum' ? `quorum:${storeUrls}` : storeUrls[0])

/** Runs `job` once under `holdfast run`, and logs each of its replies and how the CLI exited. */
async function runUnderCli({ settings, log, nowMs, stopping }, job, options = {}) {
  const { name, tenant, ttlMs, release, clockOffsetMs } = settings
  const flags = ['--wait', 'forever', '--ttl', `${ttlMs * release}ms`, '--holder', name, '--quiet']
  const NODE_OPTIONS = preloadFlag(`const real = Date.now; Date.now = () => real() + ${clockOffsetMs}`)
  const { PATH, NODE_COMPILE_CACHE } = process.env
  const child = spawn(
    process.execPath,
    [DIE_WITH_PARENT_FLAG, CLI_PATH, 'run', `${tenant}/backup`, ...flags, '--', ...job],
    {
      env: { PATH, NODE_COMPILE_CACHE, HOLDFAST_STORE: storeUrl(settings), NODE_OPTIONS },
      stdio: ['pipe', 'pipe', 'pipe', 'ipc'],
      ...options,
    },
  )

  const stop = () => child.kill('SIGTERM')
  stopping.addEventListener('abort', stop)
  let stderr = ''
  child.stderr.on('data', (text) => (stderr += text))
  child.stdin.on('error', () => {})
  const closed = once(child, 'close')

  let startMs = nowMs()
  child.stdin.write('\n')
  for await (const token of createInterface(child.stdout)) {
    // The job replied at some point between `startMs` and now.
    log('done', { job: 'backup', token: Number(token), startMs })
    await pause(300, stopping)
    startMs = nowMs()
    child.stdin.write('\n')
  }

  const [code, signal] = await closed
  stopping.removeEventListener('abort', stop)
  log('ended', { job: 'backup', code, signal, stderr })
}

export async function run(app) {
  // A job that can hang needs a time limit, like the one that the `timeout` program sets.
  if (app.settings.hangs) return await runUnderCli(app, ['sleep', '600'], { timeout: 2 * app.settings.ttlMs })
  while (!app.stopping.aborted) {
    await runUnderCli(app, ['sh', '-c', ECHO_TOKEN_PER_LINE])
    await pause(2_000, app.stopping)
  }
}

export const runOnce = (app) => runUnderCli(app, ['sh', '-c', 'echo "$HOLDFAST_TOKEN"'])
