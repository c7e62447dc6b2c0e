// Finds the examples: the js and ts code blocks of pages and doc comments. Words after the language say how one runs:
//
//   server         it must listen on PORT, and keeps running for the next examples of its page
//   until-signal   it gets SIGTERM after its first output, and must then exit by itself
//   continued      it is appended to the block before it
//   excerpt        it quotes the file of examples/ that its first line names, which scripts/applications.ts runs
//
// Clean-up code that a reader must not paste goes in a comment after the block. It runs at the end of the example:
//
//   <!-- clean-up: await leases.close() -->
//
// A diff block changes the example before it, and the result runs too. If it starts with ` // leases.mjs`, it changes
// that module instead: the page's own, or else that of docs/getting-started.md.
// If a block starts with a comment such as `// leases.mjs`, the other blocks of its page can import it by that name.
// Every page can also import the modules of docs/getting-started.md: see set-up.ts. Addresses come from servers.ts.
// The sql blocks of a page run first, in a Postgres database of that page.
// test/cli/examples.test.ts runs the `holdfast` lines of sh blocks.
import { execFileSync } from 'node:child_process'
import { existsSync, readFileSync } from 'node:fs'
import { basename, dirname, join, resolve } from 'node:path'
import { fileURLToPath } from 'node:url'

export const root = resolve(dirname(fileURLToPath(import.meta.url)), '../..')
export const OUTPUT_FOLDER = join(root, '.cache/examples')
export const LATEST_MODULES = join(root, 'test/clients/latest/node_modules')
export const SET_UP_PAGE = 'docs/getting-started.md'
export const CACHE_PAGE = 'docs/guides/cache.md'

export interface Example {
  /** The page or source file that has the example. */
  readonly from: string
  /** The name of the example's own file, without the extension. */
  readonly name: string
  readonly language: string
  readonly code: string
  /** Runs after `code`, but is hidden from readers. */
  readonly cleanUp: string
  readonly isServer: boolean
  readonly untilSignal: boolean
}

export const slugify = (path: string): string => path.replaceAll(/\W+/g, '-').toLowerCase()

function checkExcerpt(code: string, from: string): void {
  const [, path = '', quoted = ''] = /^\/\/ (examples\/\S+)\n([\s\S]+)/.exec(code) ?? []
  const unindented = (text: string) => text.replaceAll(/^ +/gm, '')
  if (path !== '' && unindented(read(path)).includes(unindented(quoted))) return
  throw new Error(`${from}: this excerpt is not in a file of examples/:\n${code}`)
}

/** Applies a diff that may omit unchanged lines. A `+` line is inserted after the diff's previous line. */
function applyDiff(code: string, diff: string, from: string): string {
  const lines = code.split('\n')
  let position = 0
  for (const change of diff.trimEnd().split('\n')) {
    const line = change.slice(1)
    if (change.startsWith('+')) {
      lines.splice(position++, 0, line)
      continue
    }
    position = lines.indexOf(line, position)
    if (position === -1) throw new Error(`${from}: the example that this diff changes has no line "${line}"`)
    if (change.startsWith('-')) lines.splice(position, 1)
    else position++
  }
  return lines.join('\n')
}

const isSetUp = ({ name }: Example): boolean => name === 'leases'

/** Returns the first `leases.mjs` that `page` prints. */
export function readSetUp(page: string): Example {
  const example = parseExamples(read(page), page).find(isSetUp)
  if (example === undefined) throw new Error(`${page} must print a leases.mjs`)
  return { ...example, cleanUp: '' }
}

/** Matches an import of the `cache` of `leases.mjs`, or a diff that changes it. */
const CACHE_USE = /^import \{[^}]*\bcache\b.* from '\.\/leases\.mjs'|^- +cache: /m

/** Returns the `leases.mjs` for Postgres, with the cache if `page` uses one. */
export const setUpFor = (page: string): Example => readSetUp(CACHE_USE.test(read(page)) ? CACHE_PAGE : SET_UP_PAGE)

/** Matches a code block (capturing its language, marks and code), or else a clean-up comment (capturing its code). */
const BLOCK = /^```(js|ts|diff)( .*)?\n([\s\S]*?)^```|^<!-- clean-up:\s([\s\S]*?)\s-->/gm

/** Returns the examples in the Markdown `text` of the file `from`. */
export function parseExamples(text: string, from: string): Example[] {
  const examples: Example[] = []
  for (const [, language = '', marks = '', code = '', cleanUp] of text.matchAll(BLOCK)) {
    const previous = examples.at(-1)
    if (cleanUp !== undefined) {
      if (previous === undefined) throw new Error(`${from}: a clean-up comment needs an example before it`)
      examples.splice(-1, 1, { ...previous, cleanUp: `${previous.cleanUp}${cleanUp}\n` })
      continue
    }

    if (language === 'diff' && code.startsWith(' // leases.mjs\n')) {
      const setUp = examples.findLast(isSetUp) ?? setUpFor(from)
      examples.push({ ...setUp, from, code: applyDiff(setUp.code, code, from) })
      continue
    }

    if (language === 'diff' && previous !== undefined) {
      const isServer = previous.isServer || marks === ' server'
      examples.push({
        ...previous,
        name: `${previous.name}-changed`,
        code: applyDiff(previous.code, code, from),
        isServer,
      })
      continue
    }

    if (marks === ' excerpt') {
      checkExcerpt(code, from)
      continue
    }

    if (!/^( server| until-signal| continued)*$/.test(marks)) throw new Error(`${from}: unknown mark "${marks}"`)
    const continued = marks.includes('continued') ? examples.pop() : undefined
    const givenName = /^\/\/ ([\w-]+)\.m?[jt]s\b/.exec(code)?.[1]
    const isNameAvailable = givenName !== undefined && !examples.some(({ name }) => name === givenName)
    examples.push({
      from,
      name: continued?.name ?? (isNameAvailable ? givenName : `${slugify(from)}-${examples.length + 1}`),
      language,
      code: (continued?.code ?? '') + code,
      cleanUp: continued?.cleanUp ?? '',
      isServer: marks.includes('server'),
      untilSignal: continued?.untilSignal === true || marks.includes('until-signal'),
    })
  }
  return examples
}

const files = execFileSync('git', ['ls-files', '--cached', '--others', '--exclude-standard'], {
  cwd: root,
  encoding: 'utf8',
})
  .split('\n')
  .filter((path) => path !== '' && existsSync(join(root, path)))
const read = (path: string) => readFileSync(join(root, path), 'utf8')

/** A module such as examples/oauth/oauth.mjs counts as an example of the README beside it. */
const exampleModules = files
  .filter((path) => /^examples\/[^/]+\/[^/]+\.mjs$/.test(path))
  .map(
    (path): Example => ({
      from: `${dirname(path)}/README.md`,
      name: basename(path, '.mjs'),
      language: 'js',
      code: read(path),
      cleanUp: '',
      isServer: false,
      untilSignal: false,
    }),
  )

export const docExamples = files
  .filter((path) => path.endsWith('.md'))
  .flatMap((path) => parseExamples(read(path), path))
  .concat(exampleModules)

/** Joins the sql blocks of a page into one script. */
export const sqlOf = (page: string): string =>
  [...read(page).matchAll(/^```sql\n([\s\S]*?)^```/gm)].map(([, sql]) => sql).join(';\n')

/** The examples in the doc comments of src/. */
export const ofComments = files
  .filter((path) => /^src\/.*\.ts$/.test(path))
  .flatMap((path) => {
    const comments = [...read(path).matchAll(/^ *\/\*\*[\s\S]*?\*\//gm)].map(([comment]) =>
      comment.replaceAll(/^ *\* ?/gm, ''),
    )
    return parseExamples(comments.join('\n'), path)
  })
