// Decides which test files `npm test -- WORD` selects.
import { relative, resolve } from 'node:path'
import { loads, ROOT, testFiles } from './projects.js'

/** How to find the tests of a database or a feature, besides those that have its name in their path. */
interface Subject {
  /** Matches code that uses the subject, in a test file or its helpers, so that a new test needs no entry here. */
  readonly code?: RegExp
  /** Matches the paths of tests that may use the subject only through programs that they start. */
  readonly path?: RegExp
}

/** The files that elections, schedules and partitions share. */
const SHARED_TASK_TESTS = /^test\/tasks\/(health\/|[^/]+$)/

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
  elect: { code: /\.elect\(|'elect'/, path: new RegExp(`/election/|${SHARED_TASK_TESTS.source}`) },
  schedule: { code: /\.schedule\(|\b(scheduleEach|nextTimes)\(|'schedule'/, path: SHARED_TASK_TESTS },
  retryFailed: { code: /\bretryFailed\b|--retry-failed\b/ },
  scheduleEach: { code: /\bscheduleEach\b/ },
  partition: { code: /\.partition\(/, path: new RegExp(`/partitions/|${SHARED_TASK_TESTS.source}`) },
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

/** These helpers mention every database and feature, so their code must not select a test. */
const SHARED_HELPERS = /^test\/(servers|runner)\//

/** Puts a slash on both sides of each word of a path, so that `includes` finds only whole words. */
const delimitWords = (path: string): string => `/${path.replaceAll(/[.-]/g, '/')}/`

/** Returns the test files of a database, a feature, a path or a word of a path. */
export function selectTestFiles(word: string): string[] {
  const name = SYNONYMS.get(word) ?? word
  const { code, path } = SUBJECTS[name] ?? {}
  const words = delimitWords(relative(ROOT, resolve(ROOT, name)))
  const matches = (file: string) =>
    delimitWords(file).includes(words) || path?.test(file) || (code !== undefined && loads(file, code, SHARED_HELPERS))
  return testFiles().filter(matches)
}
