// Passes the library's events to a command. An `onEvent` would turn off all of the library's warnings. A subscription
// turns off only the warning of its own event, so every trouble is printed once: by the command, or as a warning.
import { subscribe } from 'node:diagnostics_channel'
import type { LeaseEvent } from '../../index.js'

/** The events that the runner and the waiting line need. The runner words a lost lease itself. */
export const LEASE_EVENTS = ['acquired', 'waiting', 'renewed', 'renewal-failed', 'lost'] as const

export function onEvents(types: readonly LeaseEvent['type'][], listener: (event: LeaseEvent) => void): void {
  for (const type of types) subscribe(`holdfast:${type}`, (event) => listener(event as LeaseEvent))
}
