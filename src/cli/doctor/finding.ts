// One row of `doctor`'s report: a setting, its value, how serious that is, and what to do.

/**
 * `problem`: a guarantee is broken, or the store cannot work. `warning`: a guarantee breaks in a realistic case.
 * `note`: for information, or the setting could not be read.
 */
export type Level = 'ok' | 'note' | 'warning' | 'problem'

export interface Rating {
  readonly level: Level
  /** The consequence and the fix. Empty for `ok`. */
  readonly advice: string
}

/** The field names are those of `doctor --json`. */
export interface Finding extends Rating {
  /** The name of the setting or check. */
  readonly what: string
  /** The value, or "unknown" with the reason. */
  readonly read: string
  /** The affected guarantees and assumptions of docs/guarantees.md, such as `G2`, `A3` or `holdSurvives`. */
  readonly touches: readonly string[]
  /** The server, if there are several. */
  readonly where?: string
}

/** Callers pass conditional ratings, such as `isFull && problem('…')`. The first rating that is not `false` is used. */
export function finding(
  what: string,
  read: string,
  touches: readonly string[] = [],
  ...ratings: (Rating | false)[]
): Finding {
  return { what, read, touches, level: 'ok', advice: '', ...ratings.find((rating) => rating !== false) }
}

export const note = (advice = ''): Rating => ({ level: 'note', advice })
export const warning = (advice: string): Rating => ({ level: 'warning', advice })
export const problem = (advice: string): Rating => ({ level: 'problem', advice })

/** Whether a version such as `v1.14.2-eks` is older than `oldest`. Text without a number counts as older. */
export const isVersionOlder = (version: string, oldest: string): boolean =>
  (/\d[\d.]*/.exec(version)?.[0] ?? '0').localeCompare(oldest, 'en', { numeric: true }) < 0
