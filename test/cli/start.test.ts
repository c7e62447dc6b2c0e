// Cron starts the CLI for every run of a job, so a command must not load large modules that it does not use.
import { expect, it } from 'vitest'
import { createWorkspace, preload } from './harness.js'

it('holdfast run does not load node:http, which only the web UI needs', async ({ onTestFinished }) => {
  const workspace = createWorkspace(onTestFinished)
  preload(workspace, "process.on('exit', () => console.log(process.moduleLoadList.join('\\n')))")

  const { stdout } = await workspace.holdfast('run', 'job', '--', 'true')

  const loadedModules = stdout.split('\n')
  expect(loadedModules).toContain('NativeModule child_process')
  expect(loadedModules).not.toContain('NativeModule http')
})
