// The wall clock of a test server, which libfaketime reads from a file.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { programPath } from './programs.js'

/** Sets the clock of the server in `folder` this many seconds ahead of the machine's, or behind it if negative. */
export function setServerClock(folder: string, seconds: number): void {
  writeFileSync(join(folder, 'clock'), `${seconds < 0 ? '' : '+'}${seconds}s\n`)
}

/** Returns the environment variables that make the server in `folder` follow `setServerClock`. */
export function initServerClock(folder: string): Record<string, string> {
  setServerClock(folder, 0)
  return {
    LD_PRELOAD: programPath('faketime'),
    FAKETIME_TIMESTAMP_FILE: join(folder, 'clock'),
    FAKETIME_NO_CACHE: '1',
    FAKETIME_DONT_FAKE_MONOTONIC: '1',
    // Disables a libfaketime workaround. With it, timed waits end immediately, and MySQL 8.0 never becomes ready.
    FAKETIME_FORCE_MONOTONIC_FIX: '0',
  }
}
