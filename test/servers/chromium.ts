// Starts a headless Chromium that makes no requests of its own.
import { type Browser, chromium } from 'playwright-core'
import { programPath } from './programs.js'

const FLAGS = [
  '--disable-gpu',
  '--disable-quic',
  '--no-first-run',
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
]

export const launchChromium = (): Promise<Browser> =>
  chromium.launch({ executablePath: programPath('chromium'), args: FLAGS })
