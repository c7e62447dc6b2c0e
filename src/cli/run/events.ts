// Passes the library's events to a command. It subscribes to diagnostics channels, because the option `onEvent` would
// turn off all of the library's warnings. A subscription turns off only the warning for its own event. So each problem
// is printed once, either by the command or as a warning.
import { subscribe } from 'node:diagnostics_channel'
import type { LeaseEvent } from '../../index.js'

/**
 * The events that the runner and the waiting line need. `lost` is listed to turn off the library's warning, because the
 * runner prints its own message for a lost lease.
 */
export const LEASE_EVENTS = ['acquired', 'waiting', 'renewed', 'renewal-failed', 'lost'] as const

export function onEvents(types: readonly LeaseEvent['type'][], listener: (event: LeaseEvent) => void): void {
  for (const type of types) subscribe(`holdfast:${type}`, (event) => listener(event as LeaseEvent))
}
