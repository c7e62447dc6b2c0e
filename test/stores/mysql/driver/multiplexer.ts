// A small stand-in for a multiplexing proxy, such as ProxySQL. All clients share one connection to the server, which is
// moved to a client's database before that client's command. Clients must use one driver and no password, and take turns.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { onTestFinished } from 'vitest'

const HOST = '127.0.0.1'
const [COM_QUIT, COM_INIT_DB] = [1, 2]

const toPacket = (sequenceId: number, body: Buffer): Buffer =>
  Buffer.concat([Buffer.from([body.length, 0, 0, sequenceId]), body])
const LOGIN_OK = toPacket(2, Buffer.from([0, 0, 0, 2, 0, 0, 0]))

/** A login has 32 fixed bytes after its header, and then the user, the password's hash and the database. */
function parseDatabase(login: Buffer): string {
  const hashAt = login.indexOf(0, 36) + 1
  const nameAt = hashAt + 1 + login.readUInt8(hashAt)
  return login.subarray(nameAt, login.indexOf(0, nameAt)).toString()
}

/** Returns the proxy's port. It is closed after the test. */
export async function startMultiplexer(serverPort: number): Promise<number> {
  const upstream = connect({ port: serverPort, host: HOST, noDelay: true })
  const sockets: Socket[] = [upstream]
  let receive: (data: Buffer) => unknown
  upstream.on('data', (data: Buffer) => receive(data))
  const nextReply = (): Promise<Buffer> => new Promise((resolve) => (receive = resolve))
  const greeting = await nextReply()
  let currentDatabase: string | undefined

  const proxy = createServer({ noDelay: true }, (client) => {
    let database: string | undefined
    async function forward(data: Buffer): Promise<unknown> {
      if (database === undefined) {
        database = parseDatabase(data)
        // Only the first login reaches the server.
        if (currentDatabase !== undefined) return client.write(LOGIN_OK)
        currentDatabase = database
      } else if (data[3] === 0 && data[4] === COM_QUIT) return client.end()

      if (currentDatabase !== database) {
        currentDatabase = database
        upstream.write(toPacket(0, Buffer.concat([Buffer.from([COM_INIT_DB]), Buffer.from(database)])))
        await nextReply()
      }
      receive = (reply) => client.write(reply)
      return upstream.write(data)
    }

    let forwarded: Promise<unknown> = Promise.resolve()
    sockets.push(client)
    client.on('error', () => {}).on('data', (data: Buffer) => (forwarded = forwarded.then(() => forward(data))))
    client.write(greeting)
  })
  await once(proxy.listen(0, HOST), 'listening')
  onTestFinished(() => {
    proxy.close()
    for (const socket of sockets) socket.destroy()
  })
  return (proxy.address() as AddressInfo).port
}
