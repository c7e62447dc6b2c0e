// Only Node can run a command under a lease. On Bun and Deno, `process.hrtime` counts from the start of each process,
// so the watchdog would misread the deadlines that holdfast sends it.

export const IS_BUN_OR_DENO: boolean = process.versions.bun !== undefined || process.versions.deno !== undefined
