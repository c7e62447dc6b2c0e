// Code that several commands share: the `--store` option, opening the store, and the conversion of errors to exit
// codes.

import type { Command } from 'commander'
import { messageOf } from '../../core/causes.js'
import type { LeaseStore } from '../../index.js'
import { HoldfastError, InvalidArgumentError } from '../../index.js'
import type { CallOptions } from '../../protocol/contract.js'
import { connectAs } from '../connect.js'
import { CliError, EXIT } from '../exit.js'

// Store access

export interface StoreOptions {
  store?: string
}

const STORE_HELP = 'the store, such as postgres://host/database or local (default: HOLDFAST_STORE)'

export const addStoreOption = (command: Command): Command => command.option('--store <url>', STORE_HELP)

/** These commands do not retry a request, so they give a slow server a long timeout. */
const LONG_TIMEOUTS: CallOptions = { timeoutMs: 5_000, lateMs: 10_000 }

/**
 * Runs `work` with an open store, without creating files or tables, and closes the store afterwards. `work` gets two
 * views of that store. In the first, `inspect` and `revoke` have long timeouts. `rawStore` is for a lease client, which
 * sets its own timeouts.
 */
export async function withOpenStore<Value>(
  options: StoreOptions,
  work: (storeWithLongTimeouts: LeaseStore, rawStore: LeaseStore) => Promise<Value>,
): Promise<Value> {
  const { store: rawStore } = await connectAs(options, { reads: true })
  try {
    const storeWithLongTimeouts: LeaseStore = {
      ...rawStore,
      inspect: (key) => rawStore.inspect(key, LONG_TIMEOUTS),
      revoke: (key, revokeOptions) => rawStore.revoke(key, revokeOptions, LONG_TIMEOUTS),
    }
    return await work(storeWithLongTimeouts, rawStore)
  } finally {
    await rawStore.close()
  }
}

// Error conversion

export function asCliError(error: unknown): CliError {
  if (error instanceof CliError) return error
  if (error instanceof InvalidArgumentError) return new CliError(EXIT.usage, messageWithFlag(error), { cause: error })
  if (error instanceof HoldfastError) return new CliError(toExitCode(error), error.message, { cause: error })
  return new CliError(EXIT.internal, messageOf(error), { cause: error })
}

function toExitCode({ code }: HoldfastError): number {
  if (code === 'LEASE_HELD') return EXIT.held
  if (code === 'LEASE_LOST') return EXIT.lost
  if (code === 'INVARIANT') return EXIT.internal
  return EXIT.unavailable
}

/** The library's message begins with the option's name and a space: "ttlMs must be …" becomes "--ttl must be …". */
function messageWithFlag({ option, message }: InvalidArgumentError): string {
  const flag = FLAG_BY_LIBRARY_OPTION[option] ?? option
  const rule = message.slice(option.length + 1)
  return `${flag} ${rule}`
}

const FLAG_BY_LIBRARY_OPTION: Readonly<Record<string, string>> = {
  key: 'KEY',
  limit: '--limit',
  holder: '--holder',
  ttlMs: '--ttl',
  waitMs: '--wait',
  minHoldMs: '--min-hold',
  scheduledFor: '--scheduled-for',
}
