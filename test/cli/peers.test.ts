// Which clients npm accepts beside @holdfast/cli. Outside a peer's range, `npm install` fails with ERESOLVE.
import { spawnSync } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { createWorkspace } from './harness.js'

const CLI = JSON.parse(readFileSync(new URL('../../packages/cli/package.json', import.meta.url), 'utf8'))
const CLIENT = '@kubernetes/client-node'

it.each([
  ['accepts', '1.4.0'],
  ['accepts', '2.0.2'],
  ['rejects', '0.22.0'],
])(`npm %s ${CLIENT} %s beside @holdfast/cli`, (outcome, version) => {
  const at = createWorkspace()
  const manifests = {
    '.': { dependencies: { [CLI.name]: CLI.version, [CLIENT]: version } },
    [`node_modules/${CLI.name}`]: { ...CLI, dependencies: {} },
    [`node_modules/${CLIENT}`]: { name: CLIENT, version },
  }
  for (const [folder, manifest] of Object.entries(manifests)) {
    mkdirSync(at.file(folder), { recursive: true })
    writeFileSync(at.file(`${folder}/package.json`), JSON.stringify(manifest))
  }
  const { status, stderr } = spawnSync('npm', ['ls', '--all', '--offline'], { cwd: at.file('.'), encoding: 'utf8' })
  expect(status === 0 ? 'accepts' : 'rejects', stderr).toBe(outcome)
})
