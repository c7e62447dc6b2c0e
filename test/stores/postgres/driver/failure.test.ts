// Errors of the socket have codes too, and some look like a SQLSTATE.
import pg from 'pg'
import { expect, it } from 'vitest'
import { Bench, errorOf, granted, request } from '../harness.js'

const bench = Bench.here()

it.each(['EPIPE', 'EPERM'])(
  '%s after an acquire was sent: the outcome is unknown, and the connection ends',
  async (code) => {
    let isBroken = false
    class LosingAnswers extends pg.Client {
      override query(...args: never[]): never {
        const answer = (super.query as (...args: never[]) => Promise<unknown>)(...args)
        const error = Object.assign(new Error(`write ${code}`), { code, syscall: 'write' })
        return (isBroken ? answer.then(() => Promise.reject(error)) : answer) as never
      }
    }
    await granted(bench.store(), `first ${code}`, 'a')
    const pool = bench.pool({ Client: LosingAnswers as never })
    isBroken = true
    expect(await errorOf(bench.store({}, pool).acquire(request(code, 'a')))).toMatchObject({ outcome: 'unknown' })
    expect(pool.totalCount).toBe(0)
    expect(await bench.store().inspect(code)).toMatchObject({ state: 'held' })
  },
)
