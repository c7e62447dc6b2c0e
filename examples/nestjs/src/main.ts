import { NestFactory } from '@nestjs/core'
import { shutdownOnSignals } from 'holdfast'
import { AppModule } from './app.module'
import { Holdfast } from './holdfast.module'

async function bootstrap() {
  const app = await NestFactory.create(AppModule)
  shutdownOnSignals({ leases: app.get(Holdfast).leases, server: app.getHttpServer(), close: () => app.close() })
  await app.listen(process.env.PORT ?? 3000, process.env.HOST ?? '0.0.0.0')
}

void bootstrap()
