// A client may reuse an idempotency key for a different request by mistake. To tell that from a retry, each request
// gets a fingerprint: a hash of its method, path, query, content type, body and uploaded files. Fingerprints are
// stored, so any change to the result makes retries of earlier requests look different.
import { InvalidArgumentError } from '../core/errors.js'
import { isPlainObject } from '../core/options.js'
import { fingerprintOf, fingerprintOfJson } from '../idempotency/fingerprint.js'
import { sha256, sha256OfFile } from '../idempotency/sha256.js'

export interface RequestHead {
  readonly method: string
  /** Path and query. */
  readonly target: string
  readonly contentType: string
}

/**
 * `body` is bytes, text or a parser's result. `files` are uploads that a middleware keeps outside the body. JSON is
 * compared by its parsed value, a form by its parts, and any other body by its bytes.
 */
export async function fingerprintOfRequest(
  { method, target, contentType }: RequestHead,
  body: unknown,
  files: readonly UploadedFile[] = [],
): Promise<string> {
  const mediaType = contentType.split(';')[0]?.trim().toLowerCase() ?? ''
  const hashableBody = mediaType.startsWith('multipart/') ? await replaceFilesWithDigests(body) : body
  const fileDescriptions: unknown[] = []
  for (const file of files) fileDescriptions.push(await describeFile(file))

  return fingerprintOf({
    method,
    target,
    type: mediaType,
    body: fingerprintOfBody(hashableBody, mediaType),
    // A request without files must match the fingerprints in existing records, which do not cover this field.
    // `fingerprintOf` ignores an undefined field, but `[]` would change the hash.
    files: fileDescriptions.length === 0 ? undefined : fileDescriptions,
  })
}

// Bodies

function fingerprintOfBody(body: unknown, mediaType: string): string {
  const isJson = /^application\/(.+\+)?json$/.test(mediaType)
  if (body === undefined || body === null) return ''

  if (body instanceof Uint8Array) {
    if (body.length === 0) return ''
    const text = isJson ? tryDecodeUtf8(body) : undefined
    if (text !== undefined) return fingerprintOfJson(text)
    const isForm = /^multipart\/|urlencoded$/.test(mediaType)
    const partDigests = isForm ? hashMultipartParts(body) : undefined
    return partDigests === undefined ? `bytes-${sha256(body)}` : fingerprintOf(partDigests)
  }

  if (typeof body === 'string') return isJson ? fingerprintOfJson(body) : `bytes-${sha256(body)}`
  return fingerprintOfParsed(body)
}

const latin1 = new TextDecoder('latin1') // one character per byte, so text offsets are byte offsets
const BOUNDARY_ON_FIRST_LINE = /^--[^\r\n]{1,70}(?=\r\n)/

/**
 * Hashes each part of a multipart form, including the headers of the part. The boundary is left out, because a client
 * chooses a new boundary when it repeats a request.
 */
function hashMultipartParts(body: Uint8Array): string[] | undefined {
  const text = latin1.decode(body)
  const boundary = BOUNDARY_ON_FIRST_LINE.exec(text)?.[0]
  if (boundary === undefined) return undefined

  let nextPartOffset = 0
  return text.split(boundary).map(({ length }) => {
    const start = nextPartOffset
    nextPartOffset += length + boundary.length
    return sha256(body.subarray(start, start + length))
  })
}

/**
 * Hashes the result of a parser or validator. `fingerprintOf` throws for some of their values, such as a Date or a
 * string with a lone surrogate. Such a body is converted back to JSON text, and the text is hashed.
 */
function fingerprintOfParsed(data: unknown): string {
  try {
    return fingerprintOf(data)
  } catch (error) {
    try {
      return fingerprintOfJson(toJsonWithoutLoss(data))
    } catch (jsonError) {
      // For a cycle or too deep a nesting, the first error has the better message.
      throw jsonError instanceof InvalidArgumentError ? jsonError : error
    }
  }
}

/** Like `JSON.stringify`, but throws for a value whose content would be lost. Every Map would be written as {}. */
function toJsonWithoutLoss(data: unknown): string {
  // Paths such as `value.items[0]` are tracked for the error message.
  const paths = new Map<object, string>()
  const childPath = (parent: object, name: string): string => {
    const parentPath = paths.get(parent)
    if (parentPath === undefined) return 'value'
    return Array.isArray(parent) ? `${parentPath}[${name}]` : `${parentPath}.${name}`
  }

  // If a value has a `toJSON` method, the replacer receives its result.
  return JSON.stringify(data, function (this: object, name: string, value: unknown): unknown {
    if (typeof value === 'bigint') return String(value)
    if (value === null || ['string', 'number', 'boolean', 'undefined'].includes(typeof value)) return value
    if (typeof value === 'object' && (Array.isArray(value) || isPlainObject(value))) {
      paths.set(value, childPath(this, name))
      return value
    }
    const expected =
      'in the request body must be plain data or have a toJSON method, so that requests with one idempotency key can be compared: create it in the handler'
    throw new InvalidArgumentError(childPath(this, name), value, expected)
  })
}

const strictUtf8 = new TextDecoder('utf-8', { fatal: true })

function tryDecodeUtf8(bytes: Uint8Array): string | undefined {
  try {
    return strictUtf8.decode(bytes)
  } catch {
    return undefined
  }
}

// Uploaded files

/** A file as multer, express-fileupload, formidable and @fastify/multipart describe it. */
export interface UploadedFile {
  readonly fieldname?: string
  readonly originalname?: string
  readonly originalFilename?: string
  readonly filename?: string
  readonly name?: string
  readonly mimetype?: string
  readonly size?: number
  readonly buffer?: Uint8Array
  readonly data?: Uint8Array
  readonly path?: string
  readonly filepath?: string
  readonly tempFilePath?: string
}

/** `value` is one file, a list of files, or lists by field name. */
export function listUploadedFiles(value: unknown, field = ''): UploadedFile[] {
  if (typeof value !== 'object' || value === null) return []
  if (Array.isArray(value)) return value.flatMap((file) => listUploadedFiles(file, field))

  // A file has primitive properties, such as its name. An object that groups files by field name contains only objects.
  const isFile = Object.values(value).some((member) => typeof member !== 'object')
  if (isFile) return [{ fieldname: field, ...value }]
  return Object.entries(value).flatMap(([name, file]) => listUploadedFiles(file, name))
}

/**
 * Describes a file by its field name, file name, type and digest. Some middleware keeps the content neither in memory
 * nor on disk, but streams it to remote storage. The description then has the file's size instead of a digest.
 */
async function describeFile(file: UploadedFile): Promise<unknown> {
  const name = file.originalname ?? file.originalFilename ?? file.name ?? ''
  const path = file.path || file.filepath || file.tempFilePath
  const bytes = file.buffer ?? file.data
  const digest = path ? await sha256OfFile(path) : bytes && sha256(bytes)
  return [file.fieldname ?? '', name, file.mimetype ?? '', digest ?? `size-${file.size}`]
}

interface FastifyFormPart {
  readonly fieldname: string
  readonly value?: unknown
  readonly filename?: string
  readonly mimetype?: string
  readonly file?: { readonly bytesRead?: number }
  toBuffer?(): Promise<Uint8Array>
}

async function replaceFilesWithDigests(body: unknown): Promise<unknown> {
  if (typeof body !== 'object' || body === null || body instanceof Uint8Array) return body
  const fields: Record<string, unknown> = {}
  for (const [name, value] of Object.entries(body)) {
    fields[name] = Array.isArray(value) ? await Promise.all(value.map(toHashableField)) : await toHashableField(value)
  }
  return fields
}

async function toHashableField(value: unknown): Promise<unknown> {
  if (value instanceof Uint8Array) return sha256(value)
  if (value instanceof Blob) {
    return [(value as { name?: string }).name ?? '', value.type, sha256(new Uint8Array(await value.arrayBuffer()))]
  }

  const part = value as Partial<FastifyFormPart> | null
  // @fastify/multipart represents a file as an object with the method `toBuffer`. Data from a client cannot contain a
  // function, so this check never mistakes an ordinary field for a file.
  if (typeof part?.toBuffer === 'function') {
    const bytes = await part.toBuffer()
    const size = part.file?.bytesRead ?? 0
    const isContentIncomplete = bytes.length < size
    return [part.filename ?? '', part.mimetype ?? '', isContentIncomplete ? `size-${size}` : sha256(bytes)]
  }

  const isFastifyField = part !== null && typeof part === 'object' && 'fieldname' in part && 'fields' in part
  return isFastifyField ? part.value : value
}
