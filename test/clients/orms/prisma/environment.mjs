// Keeps Prisma's CLI offline. The tests use its WebAssembly engines, so the paths of the native ones are placeholders.
export const OFFLINE = {
  CHECKPOINT_DISABLE: '1',
  PRISMA_SCHEMA_ENGINE_BINARY: '/usr/bin/true',
  PRISMA_QUERY_ENGINE_LIBRARY: '/usr/bin/true',
}
