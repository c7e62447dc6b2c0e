// The error with which `elect` and `schedule` report a failed COMMAND to the library.

/**
 * The library stores an error's name and message in 160 bytes, and `check` and `show` print them beside the key and the
 * time. So this error has no name and a short message. The log has no such context, and gets `logLine`.
 */
export class JobFailure extends Error {
  override readonly name = ''
  readonly logLine: string

  constructor(message: string, logLine: string = message) {
    super(message)
    this.logLine = logLine
  }
}
