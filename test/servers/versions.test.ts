// Asks started servers for their versions, so that a wrong PATH or variable cannot silently change what CI tests.
import { Redis } from 'ioredis'
import { describe, expect, it, onTestFinished } from 'vitest'
import { PostgresServer, type ServerOptions } from './postgres.js'
import { CI_MAJORS } from './programs.js'
import { RedisServer } from './redis.js'

async function startPostgresAndReadMajor(options?: ServerOptions) {
  const server = await PostgresServer.start(options)
  onTestFinished(() => server.stop())

  const [row] = await server.sql('show server_version')
  return Number.parseInt(String(row?.server_version), 10)
}

describe.runIf(process.env.CI)('with CI set', () => {
  it(`the integration tests run on Node ${CI_MAJORS.node}`, () => {
    expect(Number.parseInt(process.versions.node, 10)).toBe(CI_MAJORS.node)
  })

  it(`the integration tests run against Postgres ${CI_MAJORS.postgres}`, async () => {
    expect(await startPostgresAndReadMajor()).toBe(CI_MAJORS.postgres)
  })

  it(`the integration tests run against Redis ${CI_MAJORS.redis}`, async () => {
    const server = await RedisServer.start()
    onTestFinished(() => server.stop())
    const redis = new Redis(server.port, '127.0.0.1')
    onTestFinished(() => redis.disconnect())

    const major = /redis_version:(\d+)/.exec(await redis.info('server'))?.[1]

    expect(major).toBe(String(CI_MAJORS.redis))
  })
})

it('a test that asks for Postgres 15 gets that version', async () => {
  expect(await startPostgresAndReadMajor({ major: 15 })).toBe(15)
})
