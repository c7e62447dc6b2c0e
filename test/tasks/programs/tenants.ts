// One process of the guide's example on tenants' schedules. Arguments: the path of the example, and its environment.
import { pathToFileURL } from 'node:url'
import { serve } from '../../cache/remote.js'

const [path = '', environment = ''] = process.argv.slice(2)
Object.assign(process.env, JSON.parse(environment))

const sent: { name: string; timeMs: number }[] = []
console.log = (_, name: string, scheduledFor: Date) => sent.push({ name, timeMs: scheduledFor.getTime() })

const example: {
  save(name: string, cron: string, enabled: boolean): Promise<void>
  remove(name: string): Promise<void>
} = await import(pathToFileURL(path).href)

const functions = { ...example, sent: () => sent }

export type Tenants = typeof functions
serve(functions)
