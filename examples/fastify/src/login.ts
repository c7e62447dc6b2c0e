// Stands in for your authentication: sessions, JWTs or API keys.
const accounts = new Map([
  ['Bearer secret-1', 'ada'],
  ['Bearer secret-2', 'grace'],
])

export function accountOf(authorization: unknown): string {
  const account = accounts.get(String(authorization))
  if (account === undefined) throw Object.assign(new Error('not logged in'), { statusCode: 401 })
  return account
}
