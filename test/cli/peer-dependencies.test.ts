// Which client versions the peer dependencies of @holdfast/cli allow. Outside a peer's range, `npm install` fails with
// ERESOLVE. The test writes the manifests of an installed project, and lets `npm ls` check the ranges offline.
import { spawnSync } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { createWorkspace } from './harness.js'

const CLI_MANIFEST = JSON.parse(readFileSync(new URL('../../packages/cli/package.json', import.meta.url), 'utf8'))
const CLIENT = '@kubernetes/client-node'

it.each([
  ['accepts', '1.4.0'],
  ['accepts', '2.0.2'],
  ['rejects', '0.22.0'],
])(`npm %s ${CLIENT} %s beside @holdfast/cli`, (outcome, version) => {
  const workspace = createWorkspace()
  const manifests = {
    '.': { dependencies: { [CLI_MANIFEST.name]: CLI_MANIFEST.version, [CLIENT]: version } },
    [`node_modules/${CLI_MANIFEST.name}`]: { ...CLI_MANIFEST, dependencies: {} },
    [`node_modules/${CLIENT}`]: { name: CLIENT, version },
  }
  for (const [folder, manifest] of Object.entries(manifests)) {
    mkdirSync(workspace.file(folder), { recursive: true })
    writeFileSync(workspace.file(`${folder}/package.json`), JSON.stringify(manifest))
  }

  const { status, stderr } = spawnSync('npm', ['ls', '--all', '--offline'], {
    cwd: workspace.file('.'),
    encoding: 'utf8',
  })

  expect(status === 0 ? 'accepts' : 'rejects', stderr).toBe(outcome)
})
