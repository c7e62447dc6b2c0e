// Free ports for test servers. Test files run in several processes at once, and a killed server restarts on the same
// port. So each port is reserved with a file that all processes of this machine see, until its owner exits.
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

const HOST = '127.0.0.1'
/** The range stays below the ephemeral ports, which operating systems give to outgoing connections. */
const FIRST_PORT = 11_000
const LAST_PORT = 20_999
/** A Redis Cluster node also listens this far above its own port, for the cluster bus. */
const CLUSTER_BUS_OFFSET = 10_000

const reservationsFolder = join(tmpdir(), `holdfast-ports-${process.getuid?.() ?? 'all'}`)
const ownReservations = new Set<string>()
process.once('exit', () => {
  for (const file of ownReservations) rmSync(file, { force: true })
})

/** The start depends on the pid, so that concurrent processes rarely try the same ports. */
let nextPort = FIRST_PORT + Math.floor((process.pid * 37) % (LAST_PORT - FIRST_PORT))

/** Reserves a free port, and the one 10,000 above it, until this process ends. */
export async function freePort(): Promise<number> {
  mkdirSync(reservationsFolder, { recursive: true })
  for (let tries = FIRST_PORT; tries <= LAST_PORT; tries++) {
    const port = nextPort++
    if (nextPort > LAST_PORT) nextPort = FIRST_PORT
    if (reserve(port) && (await isFree(port)) && (await isFree(port + CLUSTER_BUS_OFFSET))) return port
  }
  throw new Error(`no port from ${FIRST_PORT} to ${LAST_PORT} is free`)
}

function reserve(port: number): boolean {
  const file = join(reservationsFolder, String(port))
  try {
    writeFileSync(file, String(process.pid), { flag: 'wx' })
    ownReservations.add(file)
    return true
  } catch {
    removeIfOwnerIsDead(file)
    return false
  }
}

/** Deletes the reservation of a process that died without cleaning up, so that a later attempt can take its port. */
function removeIfOwnerIsDead(file: string): void {
  try {
    const pid = Number(readFileSync(file, 'utf8'))
    if (pid > 0) process.kill(pid, 0) // Signal 0 only checks that the process exists.
  } catch (error) {
    if ((error as { code?: string }).code === 'ESRCH') rmSync(file, { force: true })
  }
}

function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer()
    server.once('error', () => resolve(false))
    server.listen(port, HOST, () => server.close(() => resolve(true)))
  })
}
