// A minifier renames classes, so the `name` of an error must not depend on the name of its class.
import { createRequire } from 'node:module'
import { fileURLToPath } from 'node:url'
import { build } from 'esbuild'
import { expect, it } from 'vitest'

/** `Reflect.construct` creates an instance of each class without knowing the arguments of its constructor. */
const ENTRY = `
  import * as core from './index.ts'
  import * as cache from './cache/errors.ts'
  import * as once from './idempotency/errors.ts'
  const classes = Object.entries({ ...core, ...cache, ...once }).filter(([name]) => name.endsWith('Error'))
  export const names = classes.map(([name, Class]) => [name, Reflect.construct(core.HoldfastError, ['', ''], Class).name])
  export const thrown = new core.LeaseLostError('k', 1, 'taken')`

it('every error keeps its name in a minified bundle', async () => {
  const resolveDir = fileURLToPath(new URL('../../src', import.meta.url))
  const options = { bundle: true, minify: true, write: false, format: 'cjs', platform: 'node' } as const
  const { outputFiles } = await build({ stdin: { contents: ENTRY, resolveDir }, ...options })

  // Runs the bundle as a CommonJS module.
  const module = { exports: { names: [] as string[][], thrown: new Error() } }
  new Function('module', 'require', outputFiles[0]?.text ?? '')(module, createRequire(import.meta.url))
  const { names, thrown } = module.exports

  expect(thrown.name).toBe('LeaseLostError')
  expect(names.length).toBeGreaterThanOrEqual(18) // The bundle has found the error classes.
  expect(names.filter(([exportName, errorName]) => exportName !== errorName)).toEqual([])
})
