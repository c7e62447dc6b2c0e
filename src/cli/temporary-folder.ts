// The temporary folders of the two demos.
import { spawn } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { CliError, EXIT } from './exit.js'
import { quote } from './text.js'

/** A program that deletes the folder in its argument once its input closes, which happens when its parent exits. */
const DELETE_AFTER_EXIT = `process.stdin.resume().on('close', () =>
  require('node:fs').rmSync(process.argv[1], { recursive: true, force: true, maxRetries: 10 }))`

export function createTemporaryFolder(prefix: string): string {
  try {
    return mkdtempSync(join(tmpdir(), prefix))
  } catch (cause) {
    const { code } = cause as NodeJS.ErrnoException
    const variable = process.platform === 'win32' ? 'TEMP' : 'TMPDIR'
    const message = `cannot create a folder in ${quote(tmpdir())} (${code}): set ${variable} to a writable folder`
    throw new CliError(EXIT.internal, message, { cause })
  }
}

export function deleteTemporaryFolder(folder: string): void {
  try {
    rmSync(folder, { recursive: true, force: true, maxRetries: 3 })
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EBUSY') throw error
    // Windows cannot delete an open file, and @photostructure/sqlite keeps a closed database open until its statements
    // are garbage collected. So another process deletes the folder after this one has exited.
    spawn(process.execPath, ['--eval', DELETE_AFTER_EXIT, folder], {
      detached: true,
      stdio: ['pipe', 'ignore', 'ignore'],
      windowsHide: true,
    }).unref()
  }
}
