// The generated files of the web UI.
import { readFileSync } from 'node:fs'
import { gzipSync } from 'node:zlib'
import { expect, it } from 'vitest'
import { ASSETS_FILE, assetsModule } from '../../scripts/page.js'
import { SCRIPT, STYLE } from '../../src/ui/assets.js'

it('src/ui/assets.ts matches page/ (npm run page writes it)', () => {
  expect(readFileSync(ASSETS_FILE, 'utf8') === assetsModule()).toBe(true)
})

it('script and style weigh less than 25 kB compressed', () => {
  expect(gzipSync(SCRIPT).length + gzipSync(STYLE).length).toBeLessThan(25_000)
})
