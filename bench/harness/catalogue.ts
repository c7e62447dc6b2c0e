// Finds, loads and validates the benchmarks. Each module in bench/benchmarks is one benchmark, named after its file.
import { readdir } from 'node:fs/promises'
import type { Benchmark, Subject } from './benchmark.js'

const FOLDER = new URL('../benchmarks/', import.meta.url)

export async function names(): Promise<string[]> {
  const files = await readdir(FOLDER)
  return files.flatMap((file) => (file.endsWith('.ts') ? file.slice(0, -3) : [])).sort()
}

export async function load(name: string): Promise<Benchmark> {
  const { default: benchmark } = (await import(new URL(`${name}.ts`, FOLDER).href)) as { default: Benchmark }
  check(name, benchmark)
  return benchmark
}

/** Throws if two subjects share a name or `against` names an unknown subject, which would corrupt the table. */
export function check(name: string, benchmark: Benchmark): void {
  const groups: (readonly Subject[])[] =
    'comparisons' in benchmark
      ? benchmark.comparisons.map(({ baseline, subjects }) => [baseline, ...subjects])
      : [benchmark.subjects]
  for (const subjects of groups) {
    const subjectNames = new Set(subjects.map((subject) => subject.name))
    if (subjectNames.size !== subjects.length) throw new Error(`${name} has two subjects of one name`)
    for (const { against } of subjects) {
      if (against !== undefined && !subjectNames.has(against)) throw new Error(`${name} has no subject ${against}`)
    }
  }
}

/** Lists the name and title of each benchmark. */
export async function formatListing(): Promise<string> {
  const benchNames = await names()
  const width = Math.max(...benchNames.map(({ length }) => length))
  const lines = benchNames.map(async (name) => `  ${name.padEnd(width)}  ${(await load(name)).title}`)
  return (await Promise.all(lines)).join('\n')
}
