// The labels in the table of the `costs` benchmark, by which the README's summary finds its figures.

export const COST_ROWS = {
  lock: 'A lock in Redis',
  once: '`once` in Redis',
  hit: 'A cache hit in Redis',
  nothing: 'The web server alone',
} as const

export const COST_COLUMNS = {
  roundTrips: 'round trips',
  singleNode: 'one caller: Node, µs',
  singleDatabase: 'one caller: database, µs',
  servedNode: 'web request: Node, µs',
  servedDatabase: 'web request: database, µs',
} as const
