// Generates a Prisma client for each provider in the arguments, unless its schema is unchanged since the last run.
import { execFileSync } from 'node:child_process'
import { copyFileSync, existsSync, readFileSync } from 'node:fs'
import { OFFLINE } from './environment.mjs'

for (const provider of process.argv.slice(2)) {
  const schema = `prisma/${provider}.prisma`
  const lastGeneratedSchema = `node_modules/.prisma/${provider}.prisma`
  if (existsSync(lastGeneratedSchema) && readFileSync(lastGeneratedSchema).equals(readFileSync(schema))) continue

  const args = ['generate', '--no-hints', '--schema', schema]
  execFileSync('node_modules/.bin/prisma', args, { env: { ...process.env, ...OFFLINE }, stdio: 'inherit' })
  copyFileSync(schema, lastGeneratedSchema)
}
