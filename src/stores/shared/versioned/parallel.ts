// Runs requests with bounded concurrency, so that a large batch does not flood the server.

/**
 * Maps `items` through `work`, at most `atOnce` at a time, and keeps their order.
 * If `work` rejects, the call rejects at once, and the other requests go on.
 */
export async function mapConcurrently<Item, Outcome>(
  items: readonly Item[],
  atOnce: number,
  work: (item: Item) => Promise<Outcome>,
): Promise<Outcome[]> {
  const outcomes: Outcome[] = new Array(items.length)
  let next = 0
  const worker = async () => {
    for (let index = next++; index < items.length; index = next++) outcomes[index] = await work(items[index] as Item)
  }
  await Promise.all(Array.from({ length: Math.min(atOnce, items.length) }, worker))
  return outcomes
}
