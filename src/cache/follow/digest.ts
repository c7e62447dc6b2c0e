// Hashes a description, such as the code of the handlers. Comparing hashes shows whether the description has changed.

/** Returns 8 hexadecimal digits (FNV-1a). */
export function digest(description: unknown): string {
  const text = JSON.stringify(description)
  let hash = 0x811c9dc5
  for (let i = 0; i < text.length; i++) hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193)
  return (hash >>> 0).toString(16).padStart(8, '0')
}
