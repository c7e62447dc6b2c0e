// How the demo reports a child process that fails.
import { expect, it, onTestFinished } from 'vitest'
import { Child } from '../../../build/modules/cli/demo/child.js'
import '../harness.js' // throws if the CLI is not built

function startClient(): Child {
  const child = new Child('a', './client.js')
  onTestFinished(() => child.end())
  return child
}

it("an error in a demo process is reported with that process's name", async () => {
  // The client has not been set up and holds no lease, so it cannot release one.
  await expect(startClient().request({ do: 'release' }, 60_000)).rejects.toMatchObject({
    exitCode: 69,
    message: 'a: the steps of the demo ran out of order: please report this as a bug',
  })
})

it('a request to a frozen demo process times out with exit code 70', async () => {
  const child = startClient()
  await child.freeze()

  await expect(child.request({ do: 'status' }, 1)).rejects.toMatchObject({
    exitCode: 70,
    message: 'demo process a does not respond: run the demo again',
  })
})
