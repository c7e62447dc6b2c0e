import { createHash, timingSafeEqual } from 'node:crypto'
import type { IncomingMessage } from 'node:http'
import { type CanActivate, type ExecutionContext, UnauthorizedException } from '@nestjs/common'

const hash = (text: string) => createHash('sha256').update(text).digest()

// Stands for your own login. Without ADMIN_PASSWORD, it refuses every request.
export class AdminGuard implements CanActivate {
  canActivate(context: ExecutionContext) {
    const password = process.env.ADMIN_PASSWORD
    const expected = `Basic ${Buffer.from(`admin:${password}`).toString('base64')}`
    const request = context.switchToHttp().getRequest<IncomingMessage & { user?: string }>()
    if (password && timingSafeEqual(hash(request.headers.authorization ?? ''), hash(expected))) {
      request.user = 'admin'
      return true
    }
    context.switchToHttp().getResponse().header('www-authenticate', 'Basic realm="admin"')
    throw new UnauthorizedException()
  }
}
