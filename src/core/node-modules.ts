// Loads Node's modules without an import, so that the caller also runs on platforms that lack them.

export function findNodeModule<T>(id: `node:${string}`): T | undefined {
  const { process } = globalThis as { process?: { getBuiltinModule?(id: string): T | undefined } }
  return process?.getBuiltinModule?.(id)
}
