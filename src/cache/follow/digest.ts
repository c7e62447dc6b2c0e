// Hashes a description, such as the code of the handlers. Comparing hashes shows whether the description has changed.
import { fnv1a } from '../../core/hash.js'

export const digest = (description: unknown): string => fnv1a(JSON.stringify(description)).toString(16).padStart(8, '0')
