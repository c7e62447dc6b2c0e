// Runs the lines that the docs and errors advise for making a store, and the fence with Sequelize's own settings.
import { readFileSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { createLeases, StaleTokenError } from '../../../../src/index.js'
import type { OrmObject } from '../../../../src/stores/shared/sql/orms.js'
import { ORMS_FOLDER } from './opened-orm.js'
import { expectRejection, type OrmSubject } from './orm-cases.js'

interface Advised {
  readonly orm: OrmObject
  readonly store: { close(): Promise<unknown> }
  close(): unknown
}

interface Sequelize {
  readonly getDialect: unknown
  transaction(work: (tx: OrmObject) => Promise<void>): Promise<void>
  close(): Promise<void>
}

export type AdvisedSetups = Record<
  'postgres' | 'mysql',
  Record<string, (url: string) => Advised | Promise<Advised>>
> & {
  sequelize(url: string, options: object): Sequelize
}

const FILE = new URL('advice.ts', ORMS_FOLDER)
const load = async (): Promise<AdvisedSetups> => (await import(FILE.href)).advice

export function defineAdviceTests(
  engine: 'postgres' | 'mysql',
  subject: Pick<OrmSubject, 'ormOptions' | 'createStore' | 'createFence'>,
): void {
  it('each line that is advised for making a store takes a lock', async () => {
    for (const [name, open] of Object.entries((await load())[engine])) {
      const { orm, store, close } = await open(subject.ormOptions().url)
      onTestFinished(() => store.close().then(async () => void (await close())))
      await using leases = createLeases({ store: store as never })
      expect(await leases.hold(`advice for ${name}`, () => 'held'), name).toBe('held')
      const { message } = await expectRejection(() => subject.createStore(orm as never))
      const [, lines = ''] = /: pass (.*?)( of '|; got )/.exec(message) ?? []
      expect(lines, message).not.toBe('')
      for (const line of lines.split(', or ')) expect(readFileSync(FILE, 'utf8')).toContain(line)
    }
  })

  it.each([
    { query: { nest: true } },
    { query: { plain: true } },
    ...(engine === 'postgres' ? [{ dialectOptions: { prependSearchPath: true } }] : []),
  ])('the fence works with the Sequelize settings %j', async (settings) => {
    const sequelize = (await load()).sequelize(subject.ormOptions().url, settings)
    onTestFinished(() => sequelize.close())
    const fence = subject.createFence('fence_settings')
    await fence.install(sequelize)
    const key = JSON.stringify(settings)
    const admit = (token: number) =>
      sequelize.transaction((tx) => fence.admit(tx, { key, claim: `${token}`, holder: 'test', token }))
    await admit(2)
    await expect(admit(1)).rejects.toThrow(StaleTokenError)
  })
}
