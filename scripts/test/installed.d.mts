export const NPM_CI: readonly string[]
export function isInstalled(folder: string): boolean
