// Splits a streamed HTTP response into lines, as the watches of etcd and Kubernetes send one event per line.

/** A chunk of the body may end within a line or within a character. */
export async function* readLines(body: AsyncIterable<Uint8Array>): AsyncGenerator<string> {
  const decoder = new TextDecoder()
  let partialLine = ''
  for await (const chunk of body) {
    const lines = (partialLine + decoder.decode(chunk, { stream: true })).split('\n')
    partialLine = lines.pop() ?? ''
    yield* lines
  }
}
