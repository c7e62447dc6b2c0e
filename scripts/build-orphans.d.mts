export function deleteOrphanedOutputs(sourceFolder: string, outputFolder: string): void
