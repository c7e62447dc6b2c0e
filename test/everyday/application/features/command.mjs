// A supervisor keeps `holdfast run` running. The job under the lease answers each line of input with its token.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { pause } from '../repeat.mjs'

const MAIN = fileURLToPath(new URL('../../../../dist/cli/main.js', import.meta.url))
const ANSWERS = 'while read line; do echo "$HOLDFAST_TOKEN"; done'

const script = (code) => `--import=data:text/javascript,${encodeURIComponent(code)}`
/** A crash of the application stands for a crash of its machine. */
const DIES_WITH_PARENT = script(`
  const die = () => process.kill(process.pid, 'SIGKILL')
  if (process.connected) process.on('disconnect', die).channel.unref()
  else die()`)

const urlOf = ({ store, storeUrls }) => (store === 'quorum' ? `quorum:${storeUrls}` : storeUrls[0])

/** Runs the command once, and logs how it ended. */
async function holdfast({ settings, log, now, stopping }, job, options = {}) {
  const { name, tenant, ttlMs, release, clockOffsetMs } = settings
  const flags = ['--wait', 'forever', '--ttl', `${ttlMs * release}ms`, '--holder', name, '--quiet']
  const NODE_OPTIONS = script(`const real = Date.now; Date.now = () => real() + ${clockOffsetMs}`)
  const { PATH, NODE_COMPILE_CACHE } = process.env
  const child = spawn(process.execPath, [DIES_WITH_PARENT, MAIN, 'run', `${tenant}/backup`, ...flags, '--', ...job], {
    env: { PATH, NODE_COMPILE_CACHE, HOLDFAST_STORE: urlOf(settings), NODE_OPTIONS },
    stdio: ['pipe', 'pipe', 'pipe', 'ipc'],
    ...options,
  })
  const stop = () => child.kill('SIGTERM')
  stopping.addEventListener('abort', stop)
  let stderr = ''
  child.stderr.on('data', (text) => (stderr += text))
  child.stdin.on('error', () => {})
  const closed = once(child, 'close')
  let from = now()
  child.stdin.write('\n')
  for await (const token of createInterface(child.stdout)) {
    // The job has answered at some time between `from` and now.
    log('done', { job: 'backup', token: Number(token), from })
    await pause(300, stopping)
    from = now()
    child.stdin.write('\n')
  }
  const [code, signal] = await closed
  stopping.removeEventListener('abort', stop)
  log('ended', { job: 'backup', code, signal, stderr })
}

export async function run(app) {
  // As under `timeout`, which limits a job that can hang.
  if (app.settings.hangs) return await holdfast(app, ['sleep', '600'], { timeout: 2 * app.settings.ttlMs })
  while (!app.stopping.aborted) {
    await holdfast(app, ['sh', '-c', ANSWERS])
    await pause(2_000, app.stopping)
  }
}

export const runOnce = (app) => holdfast(app, ['sh', '-c', 'echo "$HOLDFAST_TOKEN"'])
