// On Bun or Deno, runs the program that its argument names, and prints the result.
import process from 'node:process'
import { postgresConformance, redisConformance } from './conformance.mjs'
import { features } from './features.mjs'
import { requests } from './requests.mjs'

const programs = { postgresConformance, redisConformance, features, requests }
console.log((await programs[process.argv[2]](process.env)) ?? '')
