// Reads one section of the manual, so that a test can run the commands that it prints.
import { readFileSync } from 'node:fs'

/** The first section of `docs/<page>` that contains `text`. */
export function readDocSection(page: string, text: string): string {
  const sections = readFileSync(new URL(`../../docs/${page}`, import.meta.url), 'utf8').split(/^#+ /m)
  const section = sections.find((candidate) => candidate.includes(text))
  if (section === undefined) throw new Error(`docs/${page} does not contain "${text}"`)
  return section
}
