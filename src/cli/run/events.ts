// Passes the library's events to the CLI commands. By default the library prints a warning for each event that reports
// a problem. The option `onEvent` would turn off all of those warnings, so this file subscribes to diagnostics channels
// instead. A subscription turns off the warning for that one event type. Each problem is therefore printed once: by the
// CLI if it has subscribed, and otherwise by the library.
import { subscribe } from 'node:diagnostics_channel'
import type { LeaseEvent } from '../../index.js'

/**
 * The events that `Runner` and `WaitingLine` need, plus `lost`. Subscribing to `lost` turns off the library's warning
 * about a lost lease, for which `Runner` has its own message.
 */
export const LEASE_EVENTS = ['acquired', 'waiting', 'renewed', 'renewal-failed', 'lost'] as const

export function onEvents(types: readonly LeaseEvent['type'][], listener: (event: LeaseEvent) => void): void {
  for (const type of types) subscribe(`holdfast:${type}`, (event) => listener(event as LeaseEvent))
}
