// Checks that the API server answers and accepts the credentials. Only a write would reveal a quota or an admission rule.
import { StoreError } from '../../../core/errors.js'
import type { CallOptions } from '../../../protocol/contract.js'
import type { VersionedBackend } from '../../shared/versioned/backend.js'
import { isForbidden } from '../driver/failure.js'

export async function findRefusal(
  backend: Pick<VersionedBackend, 'read'>,
  key: string,
  call: CallOptions | undefined,
): Promise<undefined> {
  await backend.read(key, call).catch((error: unknown) => {
    // A Role may be limited to the names of the application's Leases.
    if (!(error instanceof StoreError && isForbidden(error.cause))) throw error
  })
}
