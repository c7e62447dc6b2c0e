import { All, Controller, Req, Res, UseGuards } from '@nestjs/common'
import { createUi, type Ui, type UiRequest, type UiResponse } from 'holdfast/ui'
import { AdminGuard } from './admin.guard'
import { Holdfast } from './holdfast.module'

@Controller('admin')
@UseGuards(AdminGuard)
export class LeasesController {
  private readonly ui: Ui

  constructor({ leases }: Holdfast) {
    this.ui = createUi({ leases, actions: true })
  }

  @All('leases')
  page(
    @Req() request: UiRequest & { raw?: UiRequest },
    @Res() response: UiResponse & { raw?: UiResponse; hijack?(): void },
  ) {
    // Fastify wraps Node's request and response, whereas Express extends them.
    response.hijack?.()
    this.ui(request.raw ?? request, response.raw ?? response)
  }
}
