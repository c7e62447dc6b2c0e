// A cached value must be decoded the way it was encoded, even if another release wrote it. So each converter (a
// namespace's `codec`, or an entry of `types`) has an identity: its `version`, or else its source code.
import type { CacheCodec, CacheType } from './types.js'

export type Converter = CacheCodec | CacheType

/** A codec can be a library's object, whose `version` means something else. An unusable one counts as missing. */
export function converterVersion(converter: Converter | undefined): string | undefined {
  const version = converter?.version
  return Number.isFinite(version) || (typeof version === 'string' && version !== '') ? String(version) : undefined
}

/** Bundlers rename variables, so only a `version` gives separate bundles the same identity. */
export function converterIdentity(converter: Converter): string {
  const version = converterVersion(converter)
  return version === undefined ? `${converter.encode} ${converter.decode}` : `version ${JSON.stringify(version)}`
}
