// Runs requests with bounded concurrency, so that a large batch does not flood the server.

/** Keeps the order of `items`. If `work` rejects, the call rejects at once, and the other requests go on. */
export async function mapConcurrently<Item, Outcome>(
  items: readonly Item[],
  concurrency: number,
  work: (item: Item) => Promise<Outcome>,
): Promise<Outcome[]> {
  const outcomes: Outcome[] = new Array(items.length)
  let nextIndex = 0
  const worker = async () => {
    for (let index = nextIndex++; index < items.length; index = nextIndex++)
      outcomes[index] = await work(items[index] as Item)
  }
  await Promise.all(Array.from({ length: Math.min(concurrency, items.length) }, worker))
  return outcomes
}
