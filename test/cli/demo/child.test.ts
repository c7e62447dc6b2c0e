// How the demo reports a child process that fails.
import { expect, it, onTestFinished } from 'vitest'
import { Child } from '../../../build/modules/cli/demo/child.js'
import '../harness.js'

function client(): Child {
  const child = new Child('a', './client.js')
  onTestFinished(() => child.end())
  return child
}

it('an error in a child is reported with the name of the child', async () => {
  await expect(client().request({ do: 'release' }, 60_000)).rejects.toMatchObject({
    exitCode: 69,
    message: 'a: the steps of the demo ran out of order: please report this as a bug',
  })
})

it('a child that does not answer in time is reported', async () => {
  const child = client()
  await child.freeze()
  await expect(child.request({ do: 'status' }, 1)).rejects.toMatchObject({
    exitCode: 70,
    message: 'demo process a does not respond: run the demo again',
  })
})
