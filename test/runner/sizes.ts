// Decides which test files belong to `npm test`, to the rest of the full run and to each part of the soak.
import { loads, type Project, projectOf } from './projects.js'

export type Size = 'default' | 'full'

/** The smallest run that includes all tests of each project. */
export const SIZES: Readonly<Record<Project, Size>> = {
  unit: 'default',
  'sql-fences': 'default',
  'unit-isolated': 'full',
  essentials: 'full',
  'essentials-alone': 'full',
  stores: 'full',
  processes: 'full',
  crowds: 'full',
  everyday: 'full',
  simulations: 'full',
  spec: 'full',
}

export const sizeOf = (file: string): Size => SIZES[projectOf(file)]

/** The titles of the conformance cases that `npm test` runs on real servers: rising tokens, expiry and exclusion. */
export const QUICK_CASES: RegExp = /\b(G[24]-|G1-one-of-many)/

/** The parts of the soak. A file that reads HOLDFAST_SOAK belongs to the first part that matches its path. */
export const SOAK_PARTS = {
  mutants: {
    about: 'removes one guard of the locks at a time, and expects their simulation to fail',
    path: /mutations/,
  },
  spec: { about: 'the exhaustive model of the cache, and the largest models of locks', path: /^spec\/|\/model\// },
  random: {
    about: 'simulations and property tests with many more seeds, and the mutants of the cache and of tasks',
    path: /simulation|parsers|\/(plan|limit|indexed)\.|sqlite\/drivers|same-with-admit/,
  },
  releases: {
    about: 'the previous release beside this version on every store, and the installation from git',
    path: /^test\/everyday\/releases\//,
  },
  everyday: { about: 'the everyday events on the stores that the full run leaves out', path: /^test\/everyday\// },
  faults: {
    about: 'killed and frozen processes and closed connections, for minutes',
    path: /^test\/(faults|tasks|client|ui)\/|processes|patterns|shared-pool/,
  },
  topologies: { about: 'clusters, proxies, older clients and migration tools', path: /^test\/(stores|cli|cache)\// },
} as const

export type SoakPart = keyof typeof SOAK_PARTS

export const readsSoak = (file: string): boolean => loads(file, /env\.HOLDFAST_SOAK/)

export function soakPartOf(file: string): SoakPart | undefined {
  const parts = Object.keys(SOAK_PARTS) as SoakPart[]
  return readsSoak(file) ? parts.find((part) => SOAK_PARTS[part].path.test(file)) : undefined
}
