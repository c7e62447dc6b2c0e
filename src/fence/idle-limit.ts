// A frozen process keeps the locks of its open transaction. After this time without a statement, the server ends a
// transaction that Holdfast has opened, and a waiting holder ends that of an earlier holder.
export const IDLE_LIMIT_SECONDS = 30
