// Prints the demo, one line for each step: as text, in colour on a terminal, or as JSON.
import { styleText } from 'node:util'

export type Speaker = 'a' | 'b' | 'db' | 'demo'

export interface Narrator {
  step(who: Speaker, text: string, jsonFields: Readonly<Record<string, unknown>>): void
  conclude(text: string): void
}

const COLOURS = { a: 'cyan', b: 'magenta', db: 'yellow', demo: 'gray' } as const

export const wantsColours = (option: boolean, env: NodeJS.ProcessEnv = process.env): boolean =>
  option && process.stdout.isTTY === true && (env.NO_COLOR === undefined || env.NO_COLOR === '') && env.TERM !== 'dumb'

export function createNarrator(json: boolean, colours: boolean): Narrator {
  let stepNumber = 0
  const write = (line: string) => process.stdout.write(`${line}\n`)
  if (json) {
    return {
      step: (who, text, jsonFields) => write(JSON.stringify({ step: ++stepNumber, who, ...jsonFields, text })),
      conclude: (text) => write(JSON.stringify({ step: ++stepNumber, who: 'demo', is: 'shown', text })),
    }
  }
  const paint = (format: Parameters<typeof styleText>[0], text: string) =>
    colours ? styleText(format, text, { validateStream: false }) : text
  return {
    step: (who, text) => write(`${paint(COLOURS[who], (who === 'demo' ? '--' : who).padEnd(3))} ${text}`),
    conclude: (text) => write(paint('bold', text)),
  }
}
