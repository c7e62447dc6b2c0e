import { type ArgumentsHost, Catch, HttpException } from '@nestjs/common'
import { BaseExceptionFilter } from '@nestjs/core'
import { InProgressError, KeyReusedError } from 'holdfast/idempotency'

@Catch(InProgressError, KeyReusedError)
export class IdempotencyFilter extends BaseExceptionFilter {
  override catch(error: InProgressError | KeyReusedError, host: ArgumentsHost) {
    super.catch(new HttpException({ code: error.code }, error instanceof InProgressError ? 409 : 422), host)
  }
}
