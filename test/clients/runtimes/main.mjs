// On Bun or Deno, runs the program that its argument names, and prints the result.
import process from 'node:process'
import { postgresConformance, redisConformance } from './conformance.mjs'
import { features } from './features.mjs'

const programs = { postgresConformance, redisConformance, features }
console.log((await programs[process.argv[2]](process.env)) ?? '')
