import {
  BadRequestException,
  Body,
  Controller,
  Get,
  Headers,
  NotFoundException,
  Param,
  ParseIntPipe,
  Post,
  Put,
  Req,
  UseFilters,
  UseGuards,
} from '@nestjs/common'
import { fingerprintOf, keyOf } from 'holdfast/idempotency'
import { AdminGuard } from './admin.guard'
import { IdempotencyFilter } from './idempotency.filter'
import { PricesService } from './prices.service'

@Controller('prices')
export class PricesController {
  constructor(private readonly prices: PricesService) {}

  @Get(':product')
  async get(@Param('product') product: string) {
    const cents = await this.prices.get(product)
    if (cents === undefined) throw new NotFoundException()
    return { cents }
  }

  @Put(':product')
  async set(@Param('product') product: string, @Body('cents', ParseIntPipe) cents: number) {
    await this.prices.set(product, cents)
    return { cents }
  }

  @Post(':product/raise')
  @UseGuards(AdminGuard)
  @UseFilters(IdempotencyFilter)
  async raise(
    @Req() { user }: { user: string },
    @Param('product') product: string,
    @Body('cents', ParseIntPipe) cents: number,
    @Headers('idempotency-key') clientKey?: string,
  ) {
    if (!clientKey) throw new BadRequestException({ code: 'KEY_MISSING' })
    return { cents: await this.prices.raise(keyOf('raise', user, fingerprintOf(clientKey)), product, cents) }
  }
}
