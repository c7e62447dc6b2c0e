// Changes stored records in ways that the store cannot. All keys have the default prefix.
import type { Redis } from 'ioredis'
import { LAYOUT } from '../../../../src/stores/redis/leases/lua/layout.js'
import { RECORD } from '../../../../src/stores/redis/leases/lua/record.js'
import { withConstantsInlined } from '../../../../src/stores/redis/leases/lua/render.js'

async function change(redis: Redis, keys: readonly string[], lua: string): Promise<void> {
  const script = `local nowUs, retentionMs = redis.call('TIME')[1] * 1000000, 86400000
${LAYOUT}${RECORD}
for _, key in ipairs(KEYS) do
  local state = read(key)
  loadAll(state)
  ${lua}
  write(state)
end`
  await redis.eval(withConstantsInlined(script), keys.length, ...keys.map((key) => `holdfast:${key}`))
}

/** Moves all instants in the records back, since the clock of the server cannot be moved forward. */
export const backdateRecords = (redis: Redis, keys: readonly string[], ms: number): Promise<void> =>
  change(
    redis,
    keys,
    `local function age(entries, ...)
      for _, entry in ipairs(entries) do
        for _, field in ipairs({ ... }) do if entry[field] ~= 0 then entry[field] = entry[field] - ${ms} * 1000 end end
      end
    end
    age({ state.main, unpack(state.shared.entries) }, GRANTED, EXPIRES)
    age(state.queue.entries, SINCE, FRESH_UNTIL)
    age(state.ended.entries, REMEMBERED_UNTIL)
    age({ state }, 'reservedUntilUs')`,
  )

/** Makes a record large enough for indexes, with ended claims that last for a year. */
export const enlargeRecord = (redis: Redis, key: string): Promise<void> =>
  change(redis, [key], `for i = 1, 33 do add(state.ended, { 'ballast ' .. i, nowUs + 3e13, 0 }) end state.writes = 100`)

/** Whether the tail of the record begins with the mark of the indexed layout. */
export async function isIndexed(redis: Redis, key: string): Promise<boolean> {
  const record = await redis.getBuffer(`holdfast:${key}`)
  if (record === null) return false
  let at = 25
  for (const skipped of [0, 16, 0]) at += 2 + record.readUInt16BE(at) + skipped
  return record[at] === 0xdd
}
