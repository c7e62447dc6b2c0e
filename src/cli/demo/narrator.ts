// Prints the demo, one line for each step: as text, in colour on a terminal, or as JSON.
import { styleText } from 'node:util'

export type Speaker = 'a' | 'b' | 'db' | 'demo'

export interface Narrator {
  /** `facts` are additional fields of the JSON output. */
  step(who: Speaker, text: string, facts: Readonly<Record<string, unknown>>): void
  /** Prints a closing line. */
  conclude(text: string): void
}

const COLOURS = { a: 'cyan', b: 'magenta', db: 'yellow', demo: 'gray' } as const

/** Whether colours are wanted: a terminal, NO_COLOR not set (https://no-color.org), and no --no-color. */
export const wantsColours = (option: boolean, env: NodeJS.ProcessEnv = process.env): boolean =>
  option && process.stdout.isTTY === true && (env.NO_COLOR === undefined || env.NO_COLOR === '') && env.TERM !== 'dumb'

export function createNarrator(json: boolean, colours: boolean): Narrator {
  let count = 0
  const write = (line: string) => process.stdout.write(`${line}\n`)
  if (json) {
    return {
      step: (who, text, facts) => write(JSON.stringify({ step: ++count, who, ...facts, text })),
      conclude: (text) => write(JSON.stringify({ step: ++count, who: 'demo', is: 'shown', text })),
    }
  }
  const paint = (format: Parameters<typeof styleText>[0], text: string) =>
    colours ? styleText(format, text, { validateStream: false }) : text
  return {
    step: (who, text) => write(`${paint(COLOURS[who], (who === 'demo' ? '--' : who).padEnd(3))} ${text}`),
    conclude: (text) => write(paint('bold', text)),
  }
}
