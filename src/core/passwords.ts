// Removes passwords from text that Holdfast prints.

/** `scheme://user:password@`. A password may contain `@`, so the match runs to the last one before a space. */
const IN_URL = /(:\/\/[^\s:/@]{0,256}:)\S{1,1024}@/g
/** `password=secret`, in a query string or a connection string. */
const AS_PARAMETER = /((?:password|passwd|pwd)=)[^\s&;"]+/gi

/** Returns `text` with `***` in place of the passwords of URLs and connection strings. */
export function hidePasswords(text: string): string {
  return text.replace(IN_URL, '$1***@').replace(AS_PARAMETER, '$1***')
}
