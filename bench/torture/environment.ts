// Describes what the lock tests and the cache races ran on.
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { programPath } from '../../test/servers/programs.js'
import { machine } from '../harness/machine.js'
import { versionOf } from '../peers/load.js'

const readVersion = (path: string): string =>
  (JSON.parse(readFileSync(new URL(`../../${path}`, import.meta.url), 'utf8')) as { version: string }).version

/** The library's public name, and the version that is tested. */
export function labelOf(name: string): string {
  if (name === 'holdfast') return `Holdfast ${readVersion('package.json')}`
  // Version 5 of redlock is installed under an alias, so that version 4 can be installed beside it.
  return `${name === 'redlock5' ? 'redlock' : name} ${versionOf(name)}`
}

export function describeEnvironment(...otherSoftware: string[]): string {
  const { node, os, cores } = machine()
  const [, redis] = /v=(\S+)/.exec(execFileSync(programPath('redis-server'), ['--version'], { encoding: 'utf8' })) ?? []
  const ioredis = readVersion('node_modules/ioredis5/package.json')
  const software = [`Node ${node}`, `ioredis ${ioredis}`, `Redis ${redis}`, ...otherSoftware].join(', ')
  return `Measured on ${new Date().toISOString().slice(0, 10)} with ${software}, ${os} and ${cores} cores.`
}
