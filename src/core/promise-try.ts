// A stand-in for `Promise.try`, which Node 20 does not have.

/** Turns a synchronous error into a rejection, as an async function would, but creates no further promise. */
export function promiseTry<T>(run: () => Promise<T>): Promise<T> {
  try {
    return Promise.resolve(run())
  } catch (error) {
    return Promise.reject(error)
  }
}
