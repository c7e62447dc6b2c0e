// The process of a fault test that never reaches its own verdict. Its argument says what goes wrong.
import { printVerdict } from '../torture/verdict-process.js'

const [mishap] = process.argv.slice(2)

printVerdict(async () => {
  if (mishap === 'error') throw new Error('the test broke')
  if (mishap === 'exit') process.exit(0)

  void Promise.reject(new Error('Command timed out'))
  return new Promise(() => {})
})
