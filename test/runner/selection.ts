// Says which test files a word on the command line selects.
import { relative, resolve } from 'node:path'
import { loads, ROOT, testFiles } from './projects.js'

/** The tests of an engine or a feature, besides those that have its name in their path. */
interface Subject {
  /** Code that uses it, in a test file or its helpers. So a new test needs no entry here. */
  readonly code?: RegExp
  /** Tests that may use it only through programs that they start. */
  readonly path?: RegExp
}

/** The files that elections, schedules and partitions share. */
const TASKS = /^test\/tasks\/(health\/|[^/]+$)/

export const SUBJECTS: Readonly<Record<string, Subject>> = {
  postgres: { code: /\bPostgresServer\b/ },
  mysql: { code: /\bMysqlServer\b/ },
  mongodb: { code: /\bMongodbServer\b/ },
  redis: { code: /\bRedis(Server|Cluster|Replication)\b/ },
  etcd: { code: /\bEtcd(Server|Cluster)\b/ },
  nats: { code: /\bNatsServer\b/ },
  kubernetes: { code: /\bKubernetesServer\b/ },
  lock: {
    code: /\.(hold|tryHold|acquire|tryAcquire)\(/,
    path: /^test\/(client|protocol|faults|cli\/run)\/|\/leases\//,
  },
  semaphore: { code: /\blimit: \d|'--limit'/, path: /\/(limit|indexed|real-servers)\./ },
  elect: { code: /\.elect\(|'elect'/, path: new RegExp(`/election/|${TASKS.source}`) },
  schedule: { code: /\.schedule\(|\b(scheduleEach|nextTimes)\(|'schedule'/, path: TASKS },
  retryFailed: { code: /\bretryFailed\b|--retry-failed\b/ },
  scheduleEach: { code: /\bscheduleEach\b/ },
  partition: { code: /\.partition\(/, path: new RegExp(`/partitions/|${TASKS.source}`) },
  fence: { code: /[a-z]Fence\(|\bfenced(Fetch)?\(/ },
  once: { code: /\bonce(Result|InTransaction)\(|[a-z]Records\(/, path: /\/(idempotency|http)\/|^test\/recipes\./ },
  cache: { code: /\bcreateCache\b/ },
  follow: { code: /\.follow\(/, path: /\/changes\// },
  'write-behind': { code: /\bwriteBehind\b/, path: /\/(saver\.|journal\/)/ },
  ui: { code: /\bcreateUi\(/ },
  command: { path: /^test\/cli\// },
}

const SYNONYMS = new Map([
  ['mariadb', 'mysql'],
  ['election', 'elect'],
  ['partitions', 'partition'],
  ['idempotency', 'once'],
])

/** These helpers name every engine and feature. */
const TOOLS = /^test\/(servers|runner)\//

/** Puts a slash on both sides of each word of a path, so that `includes` finds only whole words. */
const delimited = (path: string): string => `/${path.replaceAll(/[.-]/g, '/')}/`

/** Returns the test files of an engine, a feature, a path or a word of a path. */
export function selectTestFiles(word: string): string[] {
  const name = SYNONYMS.get(word) ?? word
  const { code, path } = SUBJECTS[name] ?? {}
  const words = delimited(relative(ROOT, resolve(ROOT, name)))
  const matches = (file: string) =>
    delimited(file).includes(words) || path?.test(file) || (code !== undefined && loads(file, code, TOOLS))
  return testFiles().filter(matches)
}
