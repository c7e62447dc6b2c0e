// A frozen process keeps the locks of its open transaction. After this time without a statement, the server terminates
// a transaction that Holdfast has opened, and a waiting lease holder terminates the transaction of an earlier holder.
export const IDLE_LIMIT_SECONDS = 30
