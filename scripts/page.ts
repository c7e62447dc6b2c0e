// Bundles page/ into src/ui/assets.ts: `npm run page`. That file is committed, so the sources of the library run and
// build without the page's packages. A test checks that it is up to date.
import { readFileSync, writeFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { buildSync } from 'esbuild'

const path = (name: string): string => fileURLToPath(new URL(`../${name}`, import.meta.url))

export const ASSETS_FILE: string = path('src/ui/assets.ts')

function bundled(entry: string): string {
  const options = { bundle: true, minify: true, write: false, target: 'es2022', legalComments: 'none' } as const
  return buildSync({ ...options, entryPoints: [path(entry)] }).outputFiles[0]?.text ?? ''
}

export function assetsModule(): string {
  const licence = `/* Includes Preact.\n${readFileSync(path('node_modules/preact/LICENSE'), 'utf8')}*/\n`
  const assets = {
    SCRIPT: licence + bundled('page/main.tsx'),
    STYLE: bundled('page/style.css'),
    ICON: readFileSync(path('page/icon.svg'), 'utf8'),
  }
  const lines = Object.entries(assets).map(([name, text]) => `export const ${name}: string = ${JSON.stringify(text)}\n`)
  return `// The files of the page. \`npm run page\` generates this from page/.\n${lines.join('')}`
}

if (process.argv[1] === fileURLToPath(import.meta.url)) writeFileSync(ASSETS_FILE, assetsModule())
