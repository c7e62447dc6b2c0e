// The Worker under test. holdfast.mjs and worker.mjs come from docs/guides/platforms.md. This file supplies the
// reader's own function, and adds routes for what that page describes in prose and for the shared programs.
import { honoIdempotent } from 'holdfast/http'
import { Hono } from 'hono'
import { postgresConformance, redisConformance } from './conformance.mjs'
import { features } from './features.mjs'
import { withHoldfast } from './holdfast.mjs'
import { requests } from './requests.mjs'
import recipe from './worker.mjs'

const programs = { postgresConformance, redisConformance, features, requests }

/** The test reads and changes this through /state. Work does not finish while `isPaused` is set. */
const state = { isPaused: false, shouldFail: false, started: 0, finished: 0, mostAtOnce: 0, row: 'old' }

async function work(signal) {
  state.started++
  state.mostAtOnce = Math.max(state.mostAtOnce, state.started - state.finished)
  do await scheduler.wait(20)
  while (state.isPaused && !signal?.aborted)
  state.finished++
  signal?.throwIfAborted()
  if (state.shouldFail) throw new Error('the report failed')
  return 'a report'
}
globalThis.writeReport = work

const app = new Hono()
const scope = () => 'one user'
app.post(
  '/payments',
  (c, next) => honoIdempotent(c.env.records, { scope })(c, next),
  async (c) => c.text(await work(c.req.raw.signal), 201),
)

const rowsOf = ({ cache }) => cache.namespace('rows', { ttlMs: 600_000, load: () => state.row })
app.get('/row', async (c) => {
  const rows = rowsOf(c.env)
  return c.json({ row: await rows.get(1), isHit: rows.stats.hits > 0 })
})
app.put('/row', async (c) => {
  await rowsOf(c.env).update(1, () => {
    state.row = 'new'
    return work()
  })
  return c.body(null, 204)
})

app.post('/lose-lease', async (c) => {
  const { signal } = await c.env.leases.acquire('lost', { ttlMs: 3_000 })
  await c.env.leases.revoke('lost', { force: true })
  while (!signal.aborted) await scheduler.wait(20)
  return c.body(null, 204)
})

export default {
  async fetch(request, env, ctx) {
    const { pathname } = new URL(request.url)
    if (pathname === '/state') return Response.json(Object.assign(state, await request.json()))
    if (pathname === '/report' || pathname === '/stream') return recipe.fetch(request, env, ctx)

    const program = programs[pathname.slice(1)]
    if (program !== undefined) {
      return program(env).then(
        (result) => new Response(result),
        (error) => new Response(error.stack, { status: 500 }),
      )
    }

    const response = withHoldfast(env, (holdfast) => app.fetch(request, { ...env, ...holdfast }, ctx))
    ctx.waitUntil(response)
    return response
  },
}
