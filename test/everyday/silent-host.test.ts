// The store's host stops responding, on open and on new connections, and never closes any of them.
import { defineFeatureEventTests } from './deployment.js'

defineFeatureEventTests(
  'lock',
  'half-open-connections',
  "the setup's close ends while the host is silent, and the process exits by itself",
  ['postgres', 'mysql'],
  async (deployment) => {
    const [stopping, remaining] = await deployment.startTwo()

    stopping.proxyTo(deployment.storeServer).hang()
    await stopping.stop()

    await deployment.expectProgressInAll([remaining])
  },
)
