// `doctor` on MongoDB: checks the version, the replica set, Holdfast's collections and this user's privileges. It sends
// only commands that the role `read` and the strict Stable API allow.
import type { Db, Document } from 'mongodb'
import { messageOf } from '../../../core/causes.js'
import { systemClock } from '../../../core/clock.js'
import { StoreError } from '../../../index.js'
import { isOldDriver, UPGRADE_DRIVER_ADVICE } from '../../../stores/mongodb/driver/client.js'
import { MongodbDriver } from '../../../stores/mongodb/driver/driver.js'
import { errorCodeOf } from '../../../stores/mongodb/driver/failure.js'
import { formatCount } from '../../../tasks/health/format.js'
import type { ClockReading } from '../../doctor/clock.js'
import { clockFinding, roundTripFinding } from '../../doctor/clock-findings.js'
import { type Finding, finding, note, problem, warning } from '../../doctor/finding.js'
import { permissionsFinding } from '../../doctor/permissions.js'
import { CONNECT_TIMEOUT_MS } from '../unreachable.js'

const PRIMARY = { readPreference: 'primary' } as const
const UNAUTHORIZED = 13
const NO_SUCH_DATABASE = 26
/** The first wire version of each major release. */
const RELEASES: readonly (readonly [wire: number, name: string])[] = [
  [25, '8.0 or newer'],
  [21, '7'],
  [17, '6'],
]

export async function diagnoseMongodb(db: Db, leases: string, clock: () => Promise<ClockReading>): Promise<Finding[]> {
  const hello = await db.command({ hello: 1 }, PRIMARY)
  const reading = await clock()
  const collections = [
    collectionFinding(db, 'leases', leases, 'stamp'),
    collectionFinding(db, 'records', 'holdfast_records', 'keepMs'),
    collectionFinding(db, 'fence', 'holdfast_fence', '_id'),
  ]
  return [
    versionFinding(Number(hello.maxWireVersion)),
    ...(isOldDriver(db) ? [finding('client', 'mongodb before 6', [], warning(UPGRADE_DRIVER_ADVICE))] : []),
    topologyFinding(hello),
    ...(await Promise.all(collections)),
    await privilegesFinding(db, leases),
    clockFinding(reading),
    roundTripFinding(reading),
  ]
}

function versionFinding(wire: number): Finding {
  const release = RELEASES.find(([first]) => wire >= first)?.[1]
  const advice = 'Holdfast needs MongoDB 6.0 or newer; MongoDB-compatible services are untested'
  return finding('version', `MongoDB ${release ?? 'before 6.0'}`, [], release === undefined && problem(advice))
}

export function topologyFinding({ msg, setName, hosts, passives, arbiters, isWritablePrimary }: Document): Finding {
  if (msg === 'isdbgrid') return finding('topology', 'sharded cluster')
  if (setName === undefined) {
    const advice =
      'fence.transaction, fence.admit and onceInTransaction need a replica set: start mongod with --replSet'
    return finding('topology', 'standalone', [], note(advice))
  }
  const members = [hosts, passives, arbiters].flatMap((list) => list ?? []).length
  return finding(
    'topology',
    `replica set ${setName} with ${formatCount(members, 'member')}`,
    ['holdSurvives'],
    !isWritablePrimary && problem('this member is not the primary: list all members, without directConnection'),
    arbiters?.length > 0 &&
      warning(
        'an arbiter does not acknowledge writes, so leases can stall while one member is down: replace it with a data-bearing member',
      ),
    members < 3 && note('no lease can be acquired or renewed while one member is down: use three members'),
  )
}

/** `indexed` is the field by which Holdfast prunes the collection. */
async function collectionFinding(db: Db, role: string, name: string, indexed: string): Promise<Finding> {
  const what = `collection of the ${role}`
  try {
    const [found] = await db.listCollections({ name }, { ...PRIMARY, nameOnly: false }).toArray()
    if (found === undefined) return finding(what, `${name} (not created yet)`)
    const { capped, collation, validator } = found.options ?? {}
    const indexes: Document[] =
      found.type === 'collection' ? await db.collection(name).listIndexes(PRIMARY).toArray() : []
    const drop = (index: Document) => `db.getCollection("${name}").dropIndex("${index.name}")`
    const expiring = indexes.find(({ expireAfterSeconds }) => expireAfterSeconds !== undefined)
    const unique = indexes.find((index) => index.unique && index.name !== '_id_')
    const anew = 'stop the processes that use it, then drop it; Holdfast recreates it'
    return finding(
      what,
      name,
      ['G1', 'A3'],
      (found.type !== 'collection' || capped === true) && problem(`it is not a plain collection: ${anew}`),
      collation !== undefined && problem(`its collation treats different keys as equal: ${anew}`),
      expiring !== undefined &&
        problem(`a TTL index deletes documents that are still needed. To drop it, run: ${drop(expiring)}`),
      unique !== undefined && problem(`a unique index rejects Holdfast's documents. To drop it, run: ${drop(unique)}`),
      validator !== undefined && warning("a validator can reject Holdfast's documents: remove it with collMod"),
      !indexes.some(({ key }) => Object.keys(key)[0] === indexed) &&
        note(
          `an index is missing, so pruning scans the whole collection. To create it, run: db.getCollection("${name}").createIndex({ ${indexed}: 1 })`,
        ),
    )
  } catch (error) {
    return finding(what, 'unknown', [], note(messageOf(error)))
  }
}

/** The writes match no document, but still wait for a majority of the members. */
async function privilegesFinding(db: Db, collection: string): Promise<Finding> {
  const driver = new MongodbDriver(db, collection, systemClock)
  const request = () => ({ ...driver.createRequest('a test write', { timeoutMs: CONNECT_TIMEOUT_MS }), writes: true })
  const none = { _id: `holdfast doctor ${crypto.randomUUID()}` }
  const update = { $set: { busy: false } }
  let mayOnlyRead = false
  const found = await permissionsFinding('rights of this user', async () => {
    await driver.send({ ...request(), label: 'a test read' }, (to, limits) => to.findOne(none, limits))
    try {
      await driver.send(request(), (to, limits) => to.updateOne(none, update, limits))
    } catch (error) {
      mayOnlyRead = error instanceof StoreError && errorCodeOf(error) === UNAUTHORIZED
      throw error
    }
    await driver.send(request(), (to, limits) => to.deleteMany(none, limits))
    const explain = { findAndModify: collection, query: none, update, upsert: true }
    await driver
      .send(request(), (_, limits, opened) => opened.command({ explain, verbosity: 'queryPlanner' }, limits))
      .catch((error: unknown) => {
        if (errorCodeOf(error) !== NO_SUCH_DATABASE) throw error // the server checks the privileges first
      })
  })
  const advice = 'this user can list and watch leases; to acquire them, grant the readWrite role on this database'
  return mayOnlyRead ? finding(found.what, 'read-only', found.touches, warning(advice)) : found
}
