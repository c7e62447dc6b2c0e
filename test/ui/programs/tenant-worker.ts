// A worker of the schedule set `sync`, whose job prints each run. Its arguments are the URL of the store, and `failing`
// or `working`. A failing worker also runs every job once, including the plain schedule `billing:charge`.
import { createLeases, scheduleEach, setLogger } from '../../../src/index.js'
import { openStore } from './open-store.js'

setLogger({ warn() {}, error() {} }) // The tests cause failures on purpose.

const [url = '', mode] = process.argv.slice(2)
const leases = createLeases({ store: (await openStore(url)).store })
const ids = ['a', 'b', 'c', 'org:d']

function work({ id = 'charge', scheduledFor }: { id?: string; scheduledFor: Date }): void {
  console.log(`${id} ${scheduledFor.getTime()}`)
  if (mode === 'failing') throw new Error('the API is down')
}

await scheduleEach(leases, 'sync', { list: () => ids.map((id) => ({ id, cron: '0 0 1 1 *' })) }, work).refresh()
if (mode === 'failing') {
  leases.schedule('billing:charge', '0 0 1 1 *', work)
  for (const name of [...ids.map((id) => `sync:${id}`), 'billing:charge']) await leases.runNow(name)
}
process.once('SIGTERM', () => leases.close().then(() => process.exit()))
