// The types of @nats-io/kv that the store uses.

/** One entry of a bucket, as it was read or watched. */
export interface NatsEntry {
  readonly key: string
  readonly value: Uint8Array
  /** The sequence number of this write in the bucket's stream. */
  readonly revision: number
  /** When it was written, by the server's clock. */
  readonly created?: Date
  /** PUT, DEL or PURGE. */
  readonly operation: string
}

/** A stream of entries or keys. */
export interface NatsIterator<T> extends AsyncIterable<T> {
  stop(): void
}

/** The result of a bucket's `status()`. */
export interface NatsStatus {
  readonly bucket: string
  readonly streamInfo: {
    /** The server's time, from version 2.10 on. */
    readonly ts?: string
    readonly config: {
      readonly max_age?: number
      readonly max_msg_size?: number
      readonly num_replicas?: number
      readonly storage?: string
      readonly mirror?: unknown
      readonly discard?: string
      readonly max_bytes?: number
      readonly max_msgs?: number
      /** Servers from 2.11 on report their version here, as `_nats.ver`. */
      readonly metadata?: Readonly<Record<string, string>>
    }
  }
}

/** A bucket of @nats-io/kv, as returned by `Kvm.create` and `Kvm.open`. */
export interface NatsKv {
  get(key: string): Promise<NatsEntry | null>
  put(key: string, data: Uint8Array, options?: { previousSeq: number }): Promise<number>
  delete(key: string, options?: { previousSeq: number }): Promise<void>
  keys(): Promise<NatsIterator<string>>
  watch(options: { key: string }): Promise<NatsIterator<NatsEntry>>
  status(): Promise<NatsStatus>
  /** If a bucket has `stream`, `jsm` and `subjectForKey`, the store's `prune` leaves no delete markers. */
  readonly stream?: string
  readonly jsm?: {
    readonly streams: {
      purge(stream: string, options: { filter: string; seq: number }): Promise<{ readonly purged: number }>
    }
  }
  subjectForKey?(key: string): string
}
