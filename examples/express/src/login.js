// Stands in for your authentication: sessions, JWTs or API keys.
const sessions = new Map([
  ['Bearer secret-1', 'ada'],
  ['Bearer secret-2', 'grace'],
])

export function login(req, res, next) {
  req.user = sessions.get(req.headers.authorization)
  if (req.user === undefined) return res.status(401).json({ code: 'NOT_LOGGED_IN' })
  next()
}
