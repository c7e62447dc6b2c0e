import type { Server } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import type { INestApplication } from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { AppModule } from './app.module'
import { Holdfast } from './holdfast.module'

/** Replaces `enableShutdownHooks`, with which Nest waits for open connections without a time limit. */
async function stop(app: INestApplication<Server>) {
  setTimeout(() => process.exit(1), 25_000) // in case a step hangs
  const server = app.getHttpServer()
  // Without these two lines, server.close would wait for the keep-alive connections of a proxy.
  server.prependListener('request', (_request, response) => response.setHeader('Connection', 'close'))
  server.keepAliveTimeout = 1
  await Promise.race([new Promise((resolve) => server.close(resolve)), sleep(10_000)])
  server.closeAllConnections()
  await app.get(Holdfast).close()
  await app.close() // last, because its hooks disconnect the providers that jobs use
  process.exit()
}

async function bootstrap() {
  const app = await NestFactory.create(AppModule)
  let stopping: Promise<void> | undefined // one signal can arrive twice, for example through npm
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => (stopping ??= stop(app)))
  await app.listen(process.env.PORT ?? 3000, process.env.HOST ?? 'localhost')
}

void bootstrap()
