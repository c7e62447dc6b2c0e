// Keeps Prisma's command offline. The tests use its WebAssembly engines, so the paths of the native ones are stand-ins.
export const OFFLINE = {
  CHECKPOINT_DISABLE: '1',
  PRISMA_SCHEMA_ENGINE_BINARY: '/usr/bin/true',
  PRISMA_QUERY_ENGINE_LIBRARY: '/usr/bin/true',
}
