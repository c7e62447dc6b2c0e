// Which benchmarks there are: the modules in bench/benchmarks, by the names of their files.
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

/** Throws for mistakes that would spoil the table. */
export function check(name: string, benchmark: Benchmark): void {
  const groups: (readonly Subject[])[] =
    'comparisons' in benchmark
      ? benchmark.comparisons.map(({ baseline, subjects }) => [baseline, ...subjects])
      : [benchmark.subjects]
  for (const subjects of groups) {
    const known = new Set(subjects.map((subject) => subject.name))
    if (known.size !== subjects.length) throw new Error(`${name} has two subjects of one name`)
    for (const { against } of subjects) {
      if (against !== undefined && !known.has(against)) throw new Error(`${name} has no subject ${against}`)
    }
  }
}

/** One line for each benchmark. */
export async function listing(): Promise<string> {
  const all = await names()
  const width = Math.max(...all.map(({ length }) => length))
  const lines = all.map(async (name) => `  ${name.padEnd(width)}  ${(await load(name)).title}`)
  return (await Promise.all(lines)).join('\n')
}
