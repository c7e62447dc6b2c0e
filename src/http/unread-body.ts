// Rejects a request whose body is still arriving. The unread rest would block the next request on its connection. And if
// the server closes a connection with unread data, the client can get a reset instead of the response.
import type { Clock } from '../core/clock.js'
import { waitAtMost } from '../core/time-limit.js'
import { type PlainResponse, toWebResponse } from './problem.js'

/** An upload that goes on after so many discarded bytes loses its connection. */
export const DISCARD_BYTES_MAX = 64 * 2 ** 20
const DISCARD_MS_MAX = 10_000
/** Node buffers a body of this size even if it is never read. */
const BUFFERED_BYTES = 16 * 2 ** 10

/**
 * Returns a response that closes the connection. Its whole content is sent immediately, but its stream ends only when the
 * rest of the upload has been discarded. The upload is never cancelled: React Router and SvelteKit would destroy the
 * socket, and the request listener of `@react-router/node` would throw an uncaught error.
 *
 * The response has no `content-length`, because a middleware that replaces the body would inherit that header.
 */
export function rejectAndDrainBody(request: Request, answer: PlainResponse, clock: Clock): Response {
  const { headers } = request
  const isLong = headers.get('transfer-encoding') !== null || Number(headers.get('content-length')) > BUFFERED_BYTES
  if (!isLong || request.bodyUsed) return toWebResponse(answer)
  // Without a queue, `pull` runs only when the response is read. Until then, a middleware can still read the request.
  const pull = (controller: ReadableStreamDefaultController): Promise<void> =>
    discard(request, clock).then(() => controller.close())
  return toWebResponse({
    ...answer,
    headers: [...answer.headers, ['connection', 'close']],
    rest: new ReadableStream({ pull }, { highWaterMark: 0 }),
  })
}

async function discard({ body }: Request, clock: Clock): Promise<void> {
  if (body === null || body.locked) return
  const reader = body.getReader()
  const read = async (): Promise<void> => {
    for (let bytes = 0; bytes <= DISCARD_BYTES_MAX; ) {
      const { done, value } = await reader.read()
      if (done) return
      bytes += value.length
    }
  }
  // The read fails if the client disconnects, or when the lock is released.
  await waitAtMost(
    clock,
    DISCARD_MS_MAX,
    read().catch(() => {}),
  )
  reader.releaseLock()
}
