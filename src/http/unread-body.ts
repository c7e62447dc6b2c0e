// Rejects a request whose body is still arriving. The unread rest would block the next request on the connection, but
// if the server just closes it, the client can get a TCP reset instead of the response. So the connection closes only
// after the upload has been drained (a "lingering close").
import type { Clock } from '../core/clock.js'
import { waitAtMost } from '../core/time-limit.js'
import { type PlainResponse, toWebResponse } from './problem.js'

export const DISCARD_BYTES_MAX = 64 * 2 ** 20
const DISCARD_MS_MAX = 10_000
/** Node buffers a body of this size even if it is never read. */
const NODE_BUFFER_BYTES = 16 * 2 ** 10

/**
 * Returns a response that closes the connection. Its whole content is sent immediately, but its stream ends only when
 * the rest of the upload has been discarded. The upload is never cancelled: React Router and SvelteKit would destroy
 * the socket, and the request listener of `@react-router/node` would throw an uncaught error.
 *
 * The response has no `content-length`, because a middleware that replaces the body would inherit that header.
 */
export function rejectAndDrainBody(request: Request, rejection: PlainResponse, clock: Clock): Response {
  const { headers } = request
  const needsDraining =
    headers.get('transfer-encoding') !== null || Number(headers.get('content-length')) > NODE_BUFFER_BYTES
  if (!needsDraining || request.bodyUsed) return toWebResponse(rejection)

  // With `highWaterMark: 0`, `pull` runs only when the response is read. Until then, a middleware can read the request.
  const pull = (controller: ReadableStreamDefaultController): Promise<void> =>
    drainBody(request, clock).then(() => controller.close())
  return toWebResponse({
    ...rejection,
    headers: [...rejection.headers, ['connection', 'close']],
    rest: new ReadableStream({ pull }, { highWaterMark: 0 }),
  })
}

async function drainBody({ body }: Request, clock: Clock): Promise<void> {
  if (body === null || body.locked) return
  const reader = body.getReader()
  const readUpToLimit = async (): Promise<void> => {
    for (let bytes = 0; bytes <= DISCARD_BYTES_MAX;) {
      const { done, value } = await reader.read()
      if (done) return
      bytes += value.length
    }
  }

  // The read fails if the client disconnects, or when the lock is released.
  await waitAtMost(
    clock,
    DISCARD_MS_MAX,
    readUpToLimit().catch(() => {}),
  )
  reader.releaseLock()
}
