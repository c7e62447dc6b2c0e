// The entries that version 0.1.0 (commit 8c1611f) stored in a NATS bucket must still work with this version.
import { it, onTestFinished } from 'vitest'
import { natsStore } from '../../../../src/stores/nats/index.js'
import { expectGoldenLeasesUsable, readGoldenSample } from '../../shared/versioned/upgrade.js'
import { NatsFixture } from '../harness.js'

it('leases that version 0.1.0 stored in NATS are read back', async () => {
  const { stored, expected } = readGoldenSample<{ key: string; value: string; revision: number }>('nats')
  const fixture = await NatsFixture.start()
  onTestFinished(() => fixture.close())
  const bucket = await fixture.createBucket('stored')

  // Tokens are revisions, so each entry is rewritten until it has its original one.
  let lastRevision = 0
  for (const { key, value, revision } of stored)
    while (lastRevision < revision) lastRevision = await bucket.put(key, value)

  await expectGoldenLeasesUsable(natsStore(bucket), expected)
})
