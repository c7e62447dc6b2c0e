// Finds the files of the built command. The build may move this module from `cli/` to the folder `chunks/` beside it.
import { fileURLToPath } from 'node:url'

/** `path` is relative to the folder `cli/`. A program that is started this way must be listed in the build script. */
export const resolveCliFile = (path: string): string => fileURLToPath(new URL(`../cli/${path}`, import.meta.url))
