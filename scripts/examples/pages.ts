// Compiles and runs the examples of the docs. Each is a program of its own, and runs in an empty folder on real
// databases, under the newest Node of the tests. Only the reader's own functions come from elsewhere: reader.mts.
import { execFileSync } from 'node:child_process'
import { copyFileSync, mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { freePort } from '../../test/servers/ports.js'
import { type Example, ofPages, out, root, slugOf, TYPES } from './found.js'
import { Program } from './program.js'
import type { Servers } from './servers.js'

const AT_ONCE = 4
const folder = join(out, 'pages')
/** The modules that any page can import, and the pages that show them. */
const SHARED_MODULES = { leases: 'docs/getting-started.md', redis: 'docs/stores/redis.md' }

/** An example with a clean-up runs from a second file, because other examples import it without the clean-up. */
const entryOf = ({ name, cleanUp }: Example): string => (cleanUp === '' ? name : `${name}-with-clean-up`)

/** Checks the pages whose path contains `filter`. Returns the failures. */
export async function checkPages(servers: Servers, filter: string): Promise<string[]> {
  const examples = ofPages.filter(({ from }) => from.includes(filter))
  compile(examples)

  const failures: string[] = []
  const checkPage = async (page: string) => {
    const env = { ...(await servers.environmentOf(page)), PORT: String(await freePort()) }
    let server: Program | undefined
    for (const example of examples.filter(({ from }) => from === page)) {
      const { name, isServer, untilSignal } = example
      if (isServer) await server?.kill()
      const args = [
        '--import',
        join(folder, 'js/reader.mjs'),
        join(folder, 'js', slugOf(page), `${entryOf(example)}.mjs`),
      ]
      const program = new Program(args, env, servers.files)
      if (isServer) server = program
      if (untilSignal) program.stopAfterOutput()
      const passed = isServer ? program.listens(Number(env.PORT)) : program.succeeds()
      await passed.catch((error) => failures.push(`${page} (${name}): ${error.message}`))
    }
    await server?.kill()
  }
  const pages = new Set(examples.map(({ from }) => from)).values()
  const worker = async () => {
    for (const page of pages) await checkPage(page).catch((error) => failures.push(`${page}: ${error}`))
  }
  await Promise.all(Array.from({ length: AT_ONCE }, worker))
  console.log(`${examples.length} examples of the docs ran, with ${failures.length} failures`)
  return failures
}

function compile(examples: readonly Example[]): void {
  copyFileSync(join(root, 'scripts/examples/reader.mts'), join(folder, 'reader.mts'))
  const codeOf = (page: string, module: string) =>
    ofPages.find(({ from, name }) => from === page && name === module)?.code
  for (const example of examples) {
    const { from, name, code, cleanUp, language } = example
    const page = join(folder, slugOf(from))
    mkdirSync(page, { recursive: true })
    writeFileSync(join(page, `${name}.m${language}`), `${code}\nexport {}\n`)
    writeFileSync(join(page, `${entryOf(example)}.m${language}`), `${code}\n${cleanUp}export {}\n`)
    for (const [module, home] of Object.entries(SHARED_MODULES)) {
      if (codeOf(from, module) === undefined) writeFileSync(join(page, `${module}.mjs`), codeOf(home, module) ?? '')
    }
  }
  const compilerOptions = {
    target: 'es2022',
    module: 'nodenext',
    lib: ['es2023', 'esnext.disposable', 'dom'],
    types: ['node'],
    strict: true,
    noImplicitAny: false, // examples in JavaScript have no types
    useUnknownInCatchVariables: false,
    experimentalDecorators: true,
    allowJs: true,
    checkJs: true,
    skipLibCheck: true,
    rootDir: folder,
    outDir: join(folder, 'js'),
    paths: TYPES,
  }
  writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify({ compilerOptions, include: ['**/*.mjs', '**/*.mts'] }))
  execFileSync(join(root, 'node_modules/.bin/tsc'), ['-p', folder], { stdio: 'inherit' })
}
