// Compiles and runs the examples of doc comments. They need no imports: comments-prelude.ts provides the library's
// names and a client.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { compileFolder } from './compiler.js'
import { OUTPUT_FOLDER, ofComments, root } from './found.js'
import { Program } from './program.js'
import type { Servers } from './servers.js'

/** Checks the source files whose path contains `filter`. Returns the failures. */
export async function checkComments(servers: Servers, filter: string): Promise<string[]> {
  const examples = ofComments.filter(({ from }) => from.includes(filter))
  if (examples.length === 0) return []

  const folder = join(OUTPUT_FOLDER, 'comments')
  const pathOf = (name: string) => join(folder, `${name}.ts`)
  for (const { name, code } of examples) writeFileSync(pathOf(name), `${code}\nexport {}\n`)
  compileFolder(folder, ['*.ts', join(root, 'scripts/examples/comments-prelude.ts')], { noEmit: true })

  const args = ['--import', import.meta.resolve('tsx'), join(root, 'scripts/examples/comments-run.ts')]
  const env = await servers.createEnvironment('scripts/examples/comments.ts')
  try {
    await new Program([...args, ...examples.map(({ name }) => pathOf(name))], env, []).waitForSuccess()
  } catch (error) {
    return [`doc comments: ${error}`]
  }
  console.log(`${examples.length} examples of doc comments ran`)
  return []
}
