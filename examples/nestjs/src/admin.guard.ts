import { createHash, timingSafeEqual } from 'node:crypto'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { type CanActivate, type ExecutionContext, UnauthorizedException } from '@nestjs/common'

const hash = (text: string) => createHash('sha256').update(text).digest()

// Stands for your own login. Without ADMIN_PASSWORD, it refuses every request.
export class AdminGuard implements CanActivate {
  canActivate(context: ExecutionContext) {
    const password = process.env.ADMIN_PASSWORD
    const expected = `Basic ${Buffer.from(`admin:${password}`).toString('base64')}`
    const { authorization = '' } = context.switchToHttp().getRequest<IncomingMessage>().headers
    if (password && timingSafeEqual(hash(authorization), hash(expected))) return true
    context.switchToHttp().getResponse<ServerResponse>().setHeader('www-authenticate', 'Basic realm="admin"')
    throw new UnauthorizedException()
  }
}
