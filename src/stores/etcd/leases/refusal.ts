// Finds out why an etcd that answers reads would refuse a lock: it has raised an alarm, such as NOSPACE.
import type { CallOptions } from '../../../protocol/contract.js'
import { isPermissionDenied } from '../driver/failure.js'
import type { Gateway } from '../driver/gateway.js'
import { toBase64 } from '../driver/wire.js'

const LABEL = 'a health check'

export interface AlarmList {
  readonly alarms?: readonly { readonly alarm?: string }[]
}

export const parseAlarmNames = ({ alarms = [] }: AlarmList): string[] => [
  ...new Set(alarms.map(({ alarm = 'unknown' }) => alarm)),
]

/** `doctor` gives the same advice. */
export const adviseOnAlarms = (alarms: readonly string[]): string =>
  alarms.includes('NOSPACE')
    ? 'etcd rejects writes: compact, defragment, then run etcdctl alarm disarm'
    : "see etcd's documentation on disaster recovery"

export async function findRefusal(
  gateway: Gateway,
  etcdKey: string,
  call: CallOptions | undefined,
): Promise<string | undefined> {
  const deadline = gateway.createDeadline(call)
  const readIfAllowed = <Reply>(path: string, message: object): Promise<Reply | undefined> =>
    gateway.read<Reply>(LABEL, path, message, deadline).catch((error: unknown) => {
      if (isPermissionDenied(error)) return undefined
      throw error
    })

  // A member reports its status even without a leader, so a key is read too.
  await readIfAllowed('/kv/range', { key: toBase64(etcdKey), count_only: true })

  // The status lists the alarms, but some releases show it only to root. The other request goes through the raft log.
  const status = await readIfAllowed<{ errors?: readonly string[] }>('/maintenance/status', {})
  const alarms =
    status === undefined
      ? parseAlarmNames((await readIfAllowed<AlarmList>('/maintenance/alarm', { action: 'GET' })) ?? {})
      : [...new Set(status.errors?.flatMap((text) => /alarm:\s*(\w+)/.exec(text)?.[1] ?? []))]
  return alarms.length === 0 ? undefined : `the alarm ${alarms.join(', ')} is raised; ${adviseOnAlarms(alarms)}`
}
