// A proxy that delivers the responses of Postgres one by one, as a distant server does. It can also hold back the first
// response of a new connection.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { onTestFinished } from 'vitest'

/** Each response ends with ReadyForQuery: a Z, its length in four bytes, and the transaction's status. */
const AFTER_RESPONSE = /(?<=Z\0\0\0.[ITE])/

export async function startPacedProxy(port: number) {
  let handshakeStep: (() => Promise<void>) | undefined
  const server = createServer({ noDelay: true }, (client) => {
    const postgres = connect({ port, host: '127.0.0.1', noDelay: true }).on('error', () => {})
    let lastDelivery: Promise<unknown> = once(postgres, 'data').then(handshakeStep, () => {})
    handshakeStep = undefined

    client
      .on('error', () => {})
      .on('close', () => postgres.destroy())
      .pipe(postgres)

    postgres.on('close', () => lastDelivery.then(() => client.destroy()))
    postgres.on('data', (bytes) => {
      for (const response of bytes.toString('latin1').split(AFTER_RESPONSE)) {
        lastDelivery = lastDelivery.then(async () => {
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
    /** Runs `step` when the server first responds to the next connection, and delivers that response afterwards. */
    duringNextHandshake(step: () => Promise<void>): void {
      handshakeStep = step
    },
  }
}
