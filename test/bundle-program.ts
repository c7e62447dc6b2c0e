// Compiles a TypeScript program that tests start many times. With tsx, each process would pay for the compiler.
import { mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { build, type Plugin } from 'esbuild'

const ROOT = fileURLToPath(new URL('..', import.meta.url))
/** Inside the checkout, so that a program finds `holdfast` and the other packages. */
const OUTPUT_FOLDER = join(ROOT, '.cache/programs')

/** Each module keeps its own `import.meta.url`, from which it finds files and packages. */
const preserveImportMetaUrl: Plugin = {
  name: 'preserve-import-meta-url',
  setup({ onLoad }) {
    onLoad({ filter: /\.ts$/ }, ({ path }) => ({
      contents: readFileSync(path, 'utf8').replaceAll('import.meta.url', JSON.stringify(pathToFileURL(path).href)),
      loader: 'ts',
    }))
  },
}

/** Returns the path of one JavaScript file with the program and its relative imports. */
export async function bundleProgram(program: URL): Promise<string> {
  const source = fileURLToPath(program)
  const { outputFiles } = await build({
    entryPoints: [source],
    bundle: true,
    packages: 'external',
    platform: 'node',
    format: 'esm',
    target: 'node20',
    keepNames: true,
    plugins: [preserveImportMetaUrl],
    write: false,
  })

  const file = join(OUTPUT_FOLDER, `${relative(ROOT, source).replaceAll('/', '-')}.mjs`)
  mkdirSync(OUTPUT_FOLDER, { recursive: true })
  // Another test process may be starting the same program, and must never see half a file.
  writeFileSync(`${file}.${process.pid}`, outputFiles.map(({ text }) => text).join(''))
  renameSync(`${file}.${process.pid}`, file)
  return file
}
