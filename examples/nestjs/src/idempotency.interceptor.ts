import { type CallHandler, type ExecutionContext, Injectable, type NestInterceptor } from '@nestjs/common'
import { type ExpressRequest, expressIdempotent } from 'holdfast/http'
import type { Observable } from 'rxjs'
import { Holdfast } from './holdfast.module'

// An interceptor runs after the guards, so it knows the user, and a replay needs a valid login too.
@Injectable()
export class IdempotencyInterceptor implements NestInterceptor {
  private readonly idempotent

  constructor({ records }: Holdfast) {
    this.idempotent = expressIdempotent<ExpressRequest & { user: string }>(records, { scope: ({ user }) => user })
  }

  intercept(context: ExecutionContext, next: CallHandler) {
    const http = context.switchToHttp()
    // If Holdfast replays or rejects a request, this promise stays pending, so that Nest sends no second response.
    return new Promise<Observable<unknown>>((resolve, reject) => {
      const proceed = (error?: unknown) => (error ? reject(error) : resolve(next.handle()))
      this.idempotent(http.getRequest(), http.getResponse(), proceed).catch(reject)
    })
  }
}
