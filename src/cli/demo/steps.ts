// The steps of the demo. A holder checks its lease, and is then frozen until the lease has expired. When the holder
// resumes, it writes to two stored values, called registers. The plain register accepts the stale write, and loses the
// next holder's data. The fenced register refuses the stale write.
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import { CliError, EXIT } from '../exit.js'
import { createTemporaryFolder, deleteTemporaryFolder } from '../temporary-folder.js'
import { roughDuration } from '../text.js'
import { Child } from './child.js'
import type { RegisterName, Reply } from './messages.js'
import type { Narrator } from './narrator.js'
import { connectToDemoDatabase, type RpcCall } from './remote-store.js'

export interface DemoStore {
  /** The user's store, or null for the demo's own store with a simulated clock. */
  readonly storeUrl: string | null
  /** Whether the demo has a fence for that store. */
  readonly fenced: boolean
}

const TTL_MS = 10_000
const PASS_MS = 15_000
/** On a real store the demo has to wait for the expiry, so the ttl is short. */
const REAL_TTL_MS = 3_000
const REAL_WAIT_MS = 60_000

export async function runDemo(target: DemoStore, narrator: Narrator): Promise<void> {
  const folder = createTemporaryFolder('holdfast-demo-')
  const real = target.storeUrl !== null
  const socket = join(folder, 'db.sock')
  const key = real ? `holdfast-demo-${randomBytes(4).toString('hex')}` : 'report'
  const db = new Child('db', './database.js')
  const children = [db]
  // The clients must not outlive this process, even if one is frozen. `db` cleans up and exits by itself.
  const killAll = () => {
    for (const child of children) if (child !== db) child.kill()
  }
  process.on('exit', killAll)
  const onSignal = (_: NodeJS.Signals, number: number) => process.exit(EXIT.signalled + number)
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, onSignal)
  try {
    await db.request({ do: 'open', socket, storeUrl: target.storeUrl, name: key })
    const a = new Child('a', './client.js')
    const b = new Child('b', './client.js')
    children.push(a, b)
    for (const { pid } of [a, b]) db.send({ do: 'supervise', pid })
    const connection = await connectToDemoDatabase(socket)
    const setup = { socket, key, ttlMs: real ? REAL_TTL_MS : TTL_MS, storeUrl: target.storeUrl }
    await Promise.all([a.start(setup), b.start(setup)])
    await runSteps({ a, b, call: connection.call, key, target, narrator })
    connection.socket.destroy()
    await db.request({ do: 'clear' })
  } finally {
    await Promise.all(children.map((child) => (child === db ? child.leave() : child.end())))
    process.off('exit', killAll)
    deleteTemporaryFolder(folder)
  }
}

interface Context {
  readonly a: Child
  readonly b: Child
  readonly call: RpcCall
  readonly key: string
  readonly target: DemoStore
  readonly narrator: Narrator
}

async function runSteps({ a, b, call, key, target, narrator }: Context): Promise<void> {
  const real = target.storeUrl !== null
  const { step } = narrator

  const first = await acquire(a, 'granted')
  step('a', `acquires the lease on "${key}" for ${roughDuration(real ? REAL_TTL_MS : TTL_MS)}: token ${first.token}`, {
    did: 'acquired',
    token: first.token,
  })

  const refused = await acquire(b, 'held')
  step('b', `tries to acquire it, but ${refused.by} holds it`, { did: 'asked', heldBy: refused.by })

  await a.request({ do: 'check' })
  step('a', 'checks that it still holds the lease, and is about to write its report ...', {
    did: 'checked',
    held: true,
  })

  await a.freeze()
  step('demo', 'a freezes here (SIGSTOP), as it would in a long GC pause or a suspended VM', {
    did: 'froze',
    process: 'a',
  })

  if (!real) {
    await call('advance', PASS_MS)
    step('db', `${roughDuration(PASS_MS)} pass on the store's clock: a's lease has expired`, {
      did: 'waited',
      ms: PASS_MS,
    })
  } else {
    step('db', `a's lease is not renewed and expires; b waits for it`, { did: 'waited' })
  }

  const second = await acquire(b, 'granted', real ? REAL_WAIT_MS : 0)
  step('b', `acquires the lease: token ${second.token}`, { did: 'acquired', token: second.token })

  const registers: RegisterName[] = target.fenced ? ['plain', 'fenced'] : ['plain']
  for (const register of registers) await write(b, register, second.token, call, narrator)

  // Send the instruction while `a` is frozen, so that the write is the first thing it does when it resumes.
  const late = a.request({ do: 'write', register: 'plain' })
  a.resume()
  const state = real ? 'continues right after its lease check' : 'still considers itself the holder'
  step('demo', `a resumes (SIGCONT) and ${state}`, { did: 'thawed', process: 'a' })
  await writeLate(late, 'plain', first.token, call, narrator)
  if (target.fenced)
    await writeLate(a.request({ do: 'write', register: 'fenced' }), 'fenced', first.token, call, narrator)
  else
    step('demo', 'the demo has no fence for this store, so nothing rejects the stale write', {
      did: 'skipped',
      register: 'fenced',
    })
  await checkAfterResume(a, real, narrator)

  await a.request({ do: 'release' })
  const again = await acquire(a, 'held')
  step('a', `tries to acquire the lease again, but ${again.by} holds it`, { did: 'asked', heldBy: again.by })
  await b.request({ do: 'release' })

  const plain = await call<string>('read', 'plain')
  narrator.conclude(`A lease alone cannot stop a frozen holder: the unfenced record now has ${plain}.`)
  if (target.fenced) {
    const fenced = await call<string>('read', 'fenced')
    narrator.conclude(`A fence checks the token on every write: the fenced record still has ${fenced}.`)
  } else {
    narrator.conclude('A fence that checks the token on every write would stop it.')
  }
}

async function write(
  who: Child,
  register: RegisterName,
  token: number,
  call: RpcCall,
  narrator: Narrator,
): Promise<void> {
  const reply = await who.request({ do: 'write', register })
  if (reply.is !== 'written')
    throw new CliError(
      EXIT.internal,
      "the demo went wrong: the holder's write was rejected; please report this as a bug",
    )
  const text = await call<string>('read', register)
  const carried = register === 'fenced' ? ` with token ${token}` : ''
  narrator.step(
    'b',
    `writes to the ${register === 'plain' ? 'unfenced' : 'fenced'} record${carried}: it now has ${text}`,
    {
      did: 'wrote',
      register,
      token,
      accepted: true,
      report: text,
    },
  )
}

/** Reports the write of the former holder. */
async function writeLate(
  answer: Promise<Reply>,
  register: RegisterName,
  token: number,
  call: RpcCall,
  narrator: Narrator,
): Promise<void> {
  const reply = await answer
  const text = await call<string>('read', register)
  const facts = { did: 'wrote', register, token, accepted: reply.is === 'written' }
  if (register === 'plain' && reply.is === 'written') {
    return narrator.step(
      'a',
      `writes to the unfenced record: it now has ${text}, and b's report is silently lost`,
      facts,
    )
  }
  if (register === 'fenced' && reply.is === 'stale') {
    const admitted = reply.admitted === null ? 'a higher token' : `token ${reply.admitted}`
    return narrator.step(
      'a',
      `writes to the fenced record: rejected as stale, because the fence has seen ${admitted}`,
      facts,
    )
  }
  throw new CliError(
    EXIT.internal,
    `the demo went wrong: the ${register} register returned ${reply.is}; please report this as a bug`,
  )
}

/**
 * Asks the resumed process whether it still holds its lease. On a real store the answer is no. With the simulated clock
 * the answer is yes: only the store's clock was advanced, and the process measures its deadline in real time.
 */
async function checkAfterResume(a: Child, real: boolean, narrator: Narrator): Promise<void> {
  const reply = await a.request({ do: 'status' })
  const isHeld = reply.is === 'checked' && reply.held
  if (real && !isHeld)
    narrator.step('a', 'finds that its lease is lost. More checks would not help: a pause can follow any check', {
      did: 'checked',
      held: false,
    })
  if (!real && !isHeld)
    throw new CliError(
      EXIT.internal,
      'this machine is so busy that a lease expired too early for the demo; please try again',
    )
}

const REPLY_NAMES = { granted: 'a grant', held: 'a refusal' } as const

/** Lets a client try to acquire the lease. Throws unless the reply is the expected one. */
async function acquire<Is extends keyof typeof REPLY_NAMES>(
  who: Child,
  expected: Is,
  waitMs = 0,
): Promise<Extract<Reply, { is: Is }>> {
  const reply = await who.request({ do: 'acquire', waitMs }, waitMs > 0 ? 2 * waitMs : undefined)
  if (reply.is === expected) return reply as Extract<Reply, { is: Is }>
  throw new CliError(
    EXIT.internal,
    `the demo went wrong: expected ${REPLY_NAMES[expected]}, got ${reply.is}; please report this as a bug`,
  )
}
