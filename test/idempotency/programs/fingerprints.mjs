// Reads a JSON array of JSON strings from stdin, and prints two fingerprints for each: of the parsed value, and of the
// string. It also prints its Node version and how its locale sorts three letters, to show that the environment differs.
import { readFileSync } from 'node:fs'
import { fingerprintOf, fingerprintOfJson } from 'holdfast/idempotency'

const texts = JSON.parse(readFileSync(0, 'utf8'))
const fingerprints = texts.map((text) => [fingerprintOf(JSON.parse(text)), fingerprintOfJson(text)])
const sorted = ['ä', 'z', 'Z'].sort((a, b) => a.localeCompare(b))
process.stdout.write(JSON.stringify({ version: process.version, sorted, fingerprints }))
