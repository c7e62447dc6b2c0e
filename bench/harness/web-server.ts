// Measures a call behind a web server, where each request starts in its own callback of the event loop. The requests
// come from h2load, the load generator of nghttp2, in its own process.
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { createServer } from 'node:http'
import { type AddressInfo, createServer as createTcpServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { promisify } from 'node:util'
import type { Slice } from './benchmark.js'
import { percentile } from './statistics.js'

const HOST = '127.0.0.1'
/** Requests are not counted during this initial period, in which the server accepts the connections. */
const WARM_UP_MS = 70

/** Runs one time slice. `handle` receives a worker index below `connections`, unique among the running requests. */
export async function serveSlice(
  handle: (worker: number) => unknown,
  connections: number,
  lengthMs: number,
): Promise<Slice> {
  const idleWorkers = Array.from({ length: connections }, (_, worker) => worker)
  const failures: unknown[] = []
  const server = createServer(async (_, response) => {
    const worker = idleWorkers.pop() as number
    try {
      await handle(worker)
    } catch (error) {
      failures.push(error)
    }
    idleWorkers.push(worker)
    response.end('ok')
  })

  // Node accepts one connection per event loop iteration, and iterations are slow under load. So a TCP server collects
  // the connections, and passes them to the HTTP server only once all are open.
  const sockets: Socket[] = []
  const tcpServer = createTcpServer({ noDelay: true }, (socket) => {
    if (sockets.push(socket) === connections) for (const accepted of sockets) server.emit('connection', accepted)
  })
  await once(tcpServer.listen(0, HOST), 'listening')
  try {
    const latenciesMs = await generateLoad((tcpServer.address() as AddressInfo).port, connections, lengthMs)
    if (failures.length > 0) throw failures[0]
    return { rate: (1_000 * latenciesMs.length) / lengthMs, p99Ms: percentile(latenciesMs, 0.99) }
  } finally {
    tcpServer.close()
    for (const socket of sockets) socket.destroy()
    // Wait for the calls in flight, so that they do not run into the next slice.
    while (idleWorkers.length < connections) await setImmediate()
  }
}

/** Returns the latency of each request that was answered. */
async function generateLoad(port: number, connections: number, lengthMs: number): Promise<number[]> {
  const folder = await mkdtemp(join(tmpdir(), 'holdfast-h2load-'))
  const logFile = join(folder, 'requests.tsv')
  const durationArgs = [`--warm-up-time=${WARM_UP_MS}ms`, `--duration=${lengthMs}ms`]
  const args = ['--h1', `--clients=${connections}`, ...durationArgs, `--log-file=${logFile}`, `http://${HOST}:${port}/`]
  try {
    await promisify(execFile)('h2load', args).catch(explainMissingH2load)
    const requests = (await readFile(logFile, 'utf8')).split('\n').map((line) => line.split('\t'))
    return requests.filter(([, status]) => status === '200').map(([, , latencyUs]) => Number(latencyUs) / 1_000)
  } finally {
    await rm(folder, { recursive: true })
  }
}

function explainMissingH2load(error: NodeJS.ErrnoException): never {
  if (error.code !== 'ENOENT') throw error
  throw new Error('this benchmark needs h2load: apt-get install nghttp2-client, or brew install nghttp2')
}
