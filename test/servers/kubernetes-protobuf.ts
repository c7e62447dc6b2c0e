// Objects of the Kubernetes API as protobuf, the form in which client-go writes and reads Leases since 0.32. The field
// numbers are those of the generated.proto files of k8s.io/api and k8s.io/apimachinery; fields that no test needs are
// left out, and dropped when they come. An elector of client-go 0.20.2 has led, followed and released over the stand-in
// in this form.
import protobuf from 'protobufjs'
import { fromMicroTime, toMicroTime } from '../../src/stores/kubernetes/leases/micro-time.js'

const { root } = protobuf.parse(
  `syntax = "proto2";
  message Unknown { optional TypeMeta typeMeta = 1; optional bytes raw = 2; }
  message TypeMeta { optional string apiVersion = 1; optional string kind = 2; }
  message Time { optional int64 seconds = 1; optional int32 nanos = 2; }
  message ObjectMeta {
    optional string name = 1;
    optional string generateName = 2;
    optional string namespace = 3;
    optional string uid = 5;
    optional string resourceVersion = 6;
    optional Time creationTimestamp = 8;
    map<string, string> labels = 11;
    map<string, string> annotations = 12;
  }
  message ListMeta {
    optional string resourceVersion = 2;
    optional string continue = 3;
    optional int64 remainingItemCount = 4;
  }
  message Lease { optional ObjectMeta metadata = 1; optional LeaseSpec spec = 2; }
  message LeaseSpec {
    optional string holderIdentity = 1;
    optional int32 leaseDurationSeconds = 2;
    optional Time acquireTime = 3;
    optional Time renewTime = 4;
    optional int32 leaseTransitions = 5;
    optional string strategy = 6;
    optional string preferredHolder = 7;
  }
  message LeaseList { optional ListMeta metadata = 1; repeated Lease items = 2; }
  message Status {
    optional ListMeta metadata = 1;
    optional string status = 2;
    optional string message = 3;
    optional string reason = 4;
    optional StatusDetails details = 5;
    optional int32 code = 6;
  }
  message StatusDetails {
    optional string name = 1;
    optional string group = 2;
    optional string kind = 3;
    repeated StatusCause causes = 4;
    optional int32 retryAfterSeconds = 5;
    optional string uid = 6;
  }
  message StatusCause { optional string reason = 1; optional string message = 2; optional string field = 3; }
  message DeleteOptions { optional Preconditions preconditions = 2; }
  message Preconditions { optional string uid = 1; optional string resourceVersion = 2; }
  message WatchEvent { optional string type = 1; optional RawExtension object = 2; }
  message RawExtension { optional bytes raw = 1; }`,
  { keepCase: true },
)

/** What every object begins with: `k8s`, and 0 for the only form there is. */
const PREFIX = Buffer.from('k8s\0')

/** An object, in the form in which JSON has it. */
export interface ApiObject {
  readonly apiVersion?: string
  readonly kind?: string
}

/** Whether objects of this kind are known here. */
export const isMessage = (kind = ''): boolean => root.get(kind) instanceof protobuf.Type

export function encodeObject({ apiVersion, kind = '', ...fields }: ApiObject): Buffer {
  const raw = encode(kind, mapLeases(kind, fields, toMessage))
  return Buffer.concat([PREFIX, encode('Unknown', { typeMeta: { apiVersion, kind }, raw })])
}

/** Throws for what is no object. `otherwise`: its kind where it does not say one. */
export function decodeObject(bytes: Buffer, otherwise: string): ApiObject {
  if (!bytes.subarray(0, PREFIX.length).equals(PREFIX))
    throw new Error('provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]')
  const { typeMeta = {}, raw = Buffer.of() }: { typeMeta?: ApiObject; raw?: Buffer } = decode(
    'Unknown',
    bytes.subarray(PREFIX.length),
  )
  const kind = typeMeta.kind || otherwise
  return { ...typeMeta, kind, ...mapLeases(kind, decode(kind, raw), fromMessage) }
}

/** An event of a watch, with its length before it. */
export function encodeEvent(type: string, object: ApiObject): Buffer {
  const event = encode('WatchEvent', { type, object: { raw: encodeObject(object) } })
  const length = Buffer.alloc(4)
  length.writeUInt32BE(event.length)
  return Buffer.concat([length, event])
}

function encode(type: string, fields: object): Buffer {
  const message = root.lookupType(type)
  return Buffer.from(message.encode(message.fromObject(fields)).finish())
}

function decode(type: string, bytes: Buffer): object {
  const message = root.lookupType(type)
  return message.toObject(message.decode(bytes), { longs: Number })
}

interface Fields {
  metadata?: Record<string, unknown>
  spec?: Record<string, unknown>
}

function mapLeases(kind: string, fields: object, change: (lease: Fields) => Fields): object {
  if (kind === 'Lease') return change(fields)
  const { items, ...rest } = fields as { items?: Fields[] }
  return items === undefined ? rest : { ...rest, items: items.map(change) }
}

/** Times are text in JSON, and seconds with nanoseconds here. */
const toMessage = ({ metadata = {}, spec = {} }: Fields): Fields => ({
  metadata: { ...metadata, creationTimestamp: toTime(metadata.creationTimestamp) },
  spec: { ...spec, acquireTime: toTime(spec.acquireTime), renewTime: toTime(spec.renewTime) },
})

function fromMessage({ metadata = {}, spec = {} }: Fields): Fields {
  // Go writes empty text where nothing is set.
  const set = Object.fromEntries(Object.entries(metadata).filter(([, value]) => value !== ''))
  const created = fromTime(metadata.creationTimestamp)?.replace(/\.\d+/, '')
  return {
    metadata: { ...set, creationTimestamp: created },
    spec: { ...spec, acquireTime: fromTime(spec.acquireTime), renewTime: fromTime(spec.renewTime) },
  }
}

interface Time {
  readonly seconds?: number
  readonly nanos?: number
}

function toTime(text: unknown): Time | undefined {
  const us = fromMicroTime(text)
  if (us === undefined) return undefined
  const seconds = Math.floor(us / 1e6)
  return { seconds, nanos: (us - seconds * 1e6) * 1e3 }
}

/** Go's zero time has no seconds. */
function fromTime(time: unknown): string | undefined {
  const { seconds, nanos = 0 } = (time ?? {}) as Time
  return seconds === undefined ? undefined : toMicroTime(seconds * 1e6 + Math.floor(nanos / 1e3))
}
