import { Body, Controller, Get, NotFoundException, Param, ParseIntPipe, Put } from '@nestjs/common'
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
}
