// Catches accidental changes to the public types, by comparing the declarations of all built entries with
// test/api-report.txt. With --write, it rewrites that file.
import { execFileSync, spawnSync } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { ROOT } from '../test/runner/projects.js'

const FOLDER = '.cache/api'
const GENERATED = `${FOLDER}/holdfast.api.md`
/** Not named .md, because scripts/examples.ts runs the code blocks of those files. */
const COMMITTED = 'test/api-report.txt'

/** The configuration of API Extractor. Its paths are relative to `FOLDER`. */
const CONFIG = {
  projectFolder: '.',
  mainEntryPointFilePath: 'entries.d.ts',
  compiler: { overrideTsconfig: { extends: '../../tsconfig.base.json', files: ['entries.d.ts'] } },
  // A type that no entry exports is still public if an exported signature uses it.
  apiReport: { enabled: true, includeForgottenExports: true, reportFolder: '.' },
  docModel: { enabled: false },
  dtsRollup: { enabled: false },
  tsdocMetadata: { enabled: false },
  newlineKind: 'lf',
  messages: {
    compilerMessageReporting: { default: { logLevel: 'error' } },
    // These would add line numbers and remarks about doc comments to the report.
    extractorMessageReporting: {
      'ae-forgotten-export': { logLevel: 'none', addToApiReportFile: false },
      'ae-missing-release-tag': { logLevel: 'none', addToApiReportFile: false },
      'ae-unresolved-link': { logLevel: 'none', addToApiReportFile: false },
    },
    tsdocMessageReporting: { default: { logLevel: 'none' } },
  },
}

process.chdir(ROOT)
generateReport()
if (process.argv.includes('--write')) {
  copyFileSync(GENERATED, COMMITTED)
  console.log(`wrote ${COMMITTED}`)
} else if (spawnSync('git', ['diff', '--no-index', COMMITTED, GENERATED], { stdio: 'inherit' }).status === 0) {
  console.log(`the public types match ${COMMITTED}`)
} else {
  console.error(`\nThe public types differ from ${COMMITTED}.`)
  console.error('If "TypeScript compatibility" in docs/upgrading.md allows the change, accept it with: npm run api')
  process.exitCode = 1
}

function generateReport(): void {
  const config = join(FOLDER, 'api-extractor.json')
  rmSync(FOLDER, { recursive: true, force: true })
  mkdirSync(FOLDER, { recursive: true })
  writeFileSync(join(FOLDER, CONFIG.mainEntryPointFilePath), reexportAllEntries())
  writeFileSync(config, JSON.stringify(CONFIG))

  // Its output is shown only after a failure, because it always warns that the report in this folder is new.
  const args = ['run', '--local', '--config', config]
  execFileSync('node_modules/.bin/api-extractor', args, { stdio: 'pipe', encoding: 'utf8' })
}

/** API Extractor reads one module, so each entry becomes a namespace of it, such as `holdfast_testing_proxy`. */
function reexportAllEntries(): string {
  const entries: Record<string, string | { default: string }> = JSON.parse(readFileSync('package.json', 'utf8')).exports
  const lines = Object.entries(entries).flatMap(([entry, target]) => {
    if (typeof target === 'string') return []
    const name = entry.replace('.', 'holdfast').replaceAll(/\W/g, '_')
    return [`export * as ${name} from '${join('../..', target.default)}'\n`]
  })
  return lines.join('')
}
