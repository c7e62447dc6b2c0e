// A proxy that delivers the responses of Postgres one by one, as a distant server does, and can delay a login's response.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { onTestFinished } from 'vitest'

/** Each response ends with ReadyForQuery: a Z, its length in four bytes, and the transaction's status. */
const AFTER_RESPONSE = /(?<=Z\0\0\0.[ITE])/

export async function startPacedProxy(port: number) {
  let duringLogin: (() => Promise<void>) | undefined
  const server = createServer({ noDelay: true }, (client) => {
    const postgres = connect({ port, host: '127.0.0.1', noDelay: true }).on('error', () => {})
    let delivered: Promise<unknown> = once(postgres, 'data').then(duringLogin, () => {})
    duringLogin = undefined
    client
      .on('error', () => {})
      .on('close', () => postgres.destroy())
      .pipe(postgres)
    postgres.on('close', () => delivered.then(() => client.destroy()))
    postgres.on('data', (bytes) => {
      for (const response of bytes.toString('latin1').split(AFTER_RESPONSE)) {
        delivered = delivered.then(async () => {
          client.write(response, 'latin1')
          // The client is in this process, so it reads the response and reacts during these turns of the event loop.
          for (let turns = 0; turns < 10; turns++) await new Promise(setImmediate)
        })
      }
    })
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())
  return {
    port: (server.address() as AddressInfo).port,
    duringNextLogin(step: () => Promise<void>): void {
      duringLogin = step
    },
  }
}
