// Checks that the applications in examples/ work for a user: installs each one from the tarball, outside this
// repository, and runs it with two processes. With an argument, it checks only that application.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { ROOT } from '../test/runner/projects.js'
import { PostgresServer } from '../test/servers/postgres.js'
import { Application, npm } from './applications/application.js'
import { checkExpress } from './applications/express.js'
import { checkFastify } from './applications/fastify.js'
import { checkNestjs } from './applications/nestjs.js'

const CHECKS = { nestjs: checkNestjs, fastify: checkFastify, express: checkExpress }

const [only] = process.argv.slice(2)
const postgres = await PostgresServer.start()
const workFolder = mkdtempSync(join(tmpdir(), 'holdfast-applications-'))
try {
  const packed = await npm(ROOT, ['pack', '--ignore-scripts', '--silent', '--pack-destination', workFolder])
  const tarball = join(workFolder, packed.trim())
  const chosen = Object.entries(CHECKS).filter(([name]) => only === undefined || only === name)

  await Promise.all(
    chosen.map(async ([name, check]) => {
      let application: Application | undefined
      try {
        application = await Application.install(name, { workFolder, tarball, postgres })
        await check(application)
        console.log(`examples/${name} works with two processes`)
      } catch (error) {
        const outputs = application?.processes.map(({ output }) => `\n${output}`) ?? []
        console.error(`examples/${name} failed:`, error, ...outputs)
        process.exitCode = 1
      } finally {
        await application?.close()
      }
    }),
  )
} finally {
  await postgres.stop()
  rmSync(workFolder, { recursive: true, force: true, maxRetries: 3 })
}
