import {
  Body,
  Controller,
  Get,
  NotFoundException,
  Param,
  ParseIntPipe,
  Post,
  Put,
  UseGuards,
  UseInterceptors,
} from '@nestjs/common'
import { AdminGuard } from './admin.guard'
import { IdempotencyInterceptor } from './idempotency.interceptor'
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
  @UseInterceptors(IdempotencyInterceptor)
  async raise(@Param('product') product: string, @Body('cents', ParseIntPipe) cents: number) {
    return { cents: await this.prices.raise(product, cents) }
  }
}
