// Passes the library's events to the CLI commands.
//
// By default the library prints a warning for each event that reports a problem. The CLI has its own messages for some
// of these events, and each problem should be printed only once. The library's option `onEvent` would turn off the
// warnings for all event types. Subscribing to a diagnostics channel turns off the warning for one event type only, so
// this file uses the channels.
import { subscribe } from 'node:diagnostics_channel'
import type { LeaseEvent } from '../../index.js'

/**
 * The events that `CommandRunner` and `WaitingLine` need, plus `lost`. Subscribing to `lost` turns off the library's
 * warning about a lost lease, for which `CommandRunner` has its own message.
 */
export const LEASE_EVENTS = ['acquired', 'waiting', 'renewed', 'renewal-failed', 'lost'] as const

export function subscribeToEvents(types: readonly LeaseEvent['type'][], listener: (event: LeaseEvent) => void): void {
  for (const type of types) subscribe(`holdfast:${type}`, (event) => listener(event as LeaseEvent))
}
