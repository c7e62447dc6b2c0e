// Code that several commands share: the `--store` option, opening the store, and the conversion of errors to exit
// codes.

import type { Command } from 'commander'
import { messageOf } from '../../core/causes.js'
import type { LeaseStore } from '../../index.js'
import { HoldfastError, InvalidArgumentError } from '../../index.js'
import type { CallOptions } from '../../protocol/contract.js'
import { connectAs } from '../connect.js'
import { CliError, EXIT } from '../exit.js'

export interface StoreOptions {
  store?: string
}

const STORE_HELP = 'the store, such as postgres://host/database (default: see holdfast --help)'

export const addStoreOption = (command: Command): Command => command.option('--store <url>', STORE_HELP)

/** These commands do not retry a request, so they give a slow server a long timeout. */
const LONG_TIMEOUTS: CallOptions = { timeoutMs: 5_000, lateMs: 10_000 }

/**
 * Runs `work` with an open store, without creating files or tables, and closes the store afterwards. The calls of
 * `store` have long timeouts. `rawStore` is for a lease client, which sets its own.
 */
export async function withOpenStore<Value>(
  options: StoreOptions,
  work: (store: LeaseStore, rawStore: LeaseStore) => Promise<Value>,
): Promise<Value> {
  const { store } = await connectAs(options, { reads: true })
  try {
    return await work(
      {
        ...store,
        inspect: (key) => store.inspect(key, LONG_TIMEOUTS),
        revoke: (key, revokeOptions) => store.revoke(key, revokeOptions, LONG_TIMEOUTS),
      },
      store,
    )
  } finally {
    await store.close()
  }
}

export function asCliError(error: unknown): CliError {
  if (error instanceof CliError) return error
  const errorOptions = { cause: error }
  if (error instanceof InvalidArgumentError)
    return new CliError(
      EXIT.usage,
      `${libraryOptionToFlag(error.option)} ${error.message.slice(error.option.length + 1)}`,
      errorOptions,
    )
  if (error instanceof HoldfastError) {
    const code = error.code === 'LEASE_HELD' ? EXIT.held : error.code === 'LEASE_LOST' ? EXIT.lost : EXIT.unavailable
    return new CliError(error.code === 'INVARIANT' ? EXIT.internal : code, error.message, errorOptions)
  }
  return new CliError(EXIT.internal, messageOf(error), errorOptions)
}

const libraryOptionToFlag = (option: string) =>
  ({
    key: 'KEY',
    limit: '--limit',
    holder: '--holder',
    ttlMs: '--ttl',
    waitMs: '--wait',
    minHoldMs: '--min-hold',
    scheduledFor: '--scheduled-for',
  })[option] ?? option
