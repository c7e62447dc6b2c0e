// Counts the resources that a Redis server holds for its clients.
import { redisCli } from '../../servers/redis.js'

export async function countServerResources(port: number): Promise<Record<string, number>> {
  const info = await redisCli(port, 'info')
  const field = (name: string) => new RegExp(`^${name}:(\\d+)`, 'm').exec(info)?.[1]
  return {
    connections: Number(field('connected_clients')),
    // Redis 6 has no sharded channels.
    channels: Number(field('pubsub_channels')) + Number(field('pubsubshard_channels') ?? 0),
    scripts: Number(field('number_of_cached_scripts')),
  }
}
