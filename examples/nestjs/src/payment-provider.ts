import { randomUUID } from 'node:crypto'
import { Injectable } from '@nestjs/common'

// Stands for your payment provider's SDK.
@Injectable()
export class PaymentProvider {
  async charge(cents: number, idempotencyKey: string) {
    console.log('charging', cents, 'cents for', idempotencyKey)
    return { id: randomUUID() }
  }
}
