// Secrets such as API keys and tokens are masked in the errors of tasks, and in the `meta` of a lease.
import { expect, it } from 'vitest'
import { formatRedactedMeta, hideSecrets } from '../../src/core/secrets.js'

// `%` marks the position of the secret.
it.each([
  'GET https://x.test/v1?page=2&api_key=%&access_token=% failed',
  'url=https://x.test/?X-Amz-Signature=%',
  '401 Authorization: %',
  'sent Bearer % twice',
  'sent bearer % twice',
  'sent Basic % twice',
  'sent authorization:%',
  'apiKey:% was rejected',
  'refused sk_live_% today',
  'refused whsec_% today',
  'x-api-key: % was rejected',
  'Command failed: DB_PASS=% deploy --token % --force',
  'Command failed: mysqldump -u root -p% db',
  'Command failed: curl -u admin:% x',
  'Command failed: redis-cli -h db -a % ping',
  'cannot reach postgres://app:%@db',
  'GET https://maps.test/geocode?address=x&key=%&page=2 failed',
  'cannot clone https://%@git.test/app.git',
  'POST https://hooks.slack.com/% failed',
  'POST https://discord.com/api/webhooks/% failed',
  'POST https://acme.webhook.office.com/webhookb2/% failed',
])('hideSecrets masks the secret and nothing else in: %s', (template) => {
  expect(hideSecrets(template.replaceAll('%', 'hunter2'))).toBe(template.replaceAll('%', '***'))
})

it.each([
  'Cookie: a=1; b=hunter2',
  'Basic YWRh+hunter2==',
  "{ authorization: 'a hunter2' }",
  'Authorization: Basic hunter2',
  '{"apiKey":"a hunter2"}',
  "{ secret: 'a hunter2' }",
  'https://hunter2:x-oauth-basic@git.test',
  'https://hooks.slack.com/services/T0/B0/hunter2',
  'https://api.telegram.org/bot123:AA-hunter2/sendMessage',
])('hideSecrets masks a secret that has several parts in: %s', (text) =>
  expect(hideSecrets(text)).not.toContain('hunter2'),
)

it.each(['ghp_', 'github_pat_', 'glpat-', 'npm_', 'xoxb-', 'sk-', 'AIza', 'SG.'])(
  'hideSecrets masks a token with the prefix %s',
  (prefix) => expect(hideSecrets(`refused ${prefix}${'A1b2'.repeat(9)} today`)).toBe(`refused ${prefix}*** today`),
)

it('hideSecrets masks a JSON Web Token', () => {
  expect(hideSecrets('refused eyJhbGciOiJub25lIn0.eyJzdWIiOjF9.c2ln today')).toBe('refused eyJ*** today')
})

it.each([1, 2, 3])('hideSecrets masks a password in JSON that is nested %i deep, and keeps the next field', (depth) => {
  let text = JSON.stringify({ password: 'a "quoted" hunter2', user: 'ada' })
  for (let level = 0; level < depth; level++) text = JSON.stringify({ body: text })

  expect(hideSecrets(text)).not.toContain('hunter2')
  expect(hideSecrets(text)).toContain('ada')
})

it.each([
  'the bearer token is missing',
  'Basic authentication failed, and basic HTTP is off in the basic 2024 plan',
  'lost "token:ada" and "password-reset:42"',
  'task-Invoices-of-last-month and sk-translation-of-the-invoice failed in npm_config_registry_mirror_url',
  'Unexpected token < in JSON',
  'TokenExpiredError: jwt expired',
  'password authentication failed for user "app"',
  'lost "session:42" with token=17',
  'Command failed: mkdir -p out && psql -p5432 author=ada',
  'duplicate key=7 in /app/hooks/save.js',
  'GET https://x.test/@ada?to=bob@x.test&sort_key=name',
])('hideSecrets does not change a string without a secret: %s', (text) => expect(hideSecrets(text)).toBe(text))

it('formatRedactedMeta masks secret fields, headers and URL parameters, and keeps the other values', () => {
  const metaWith = (secret: string) => ({
    DB_PASS: secret,
    url: `https://h/?token=${secret}`,
    headers: [['x-api-key', secret]],
    // Looks like a header, but its first item cannot be converted to a string.
    pair: [{ toString: 1 }, 2],
    // These names only resemble `pass` and `token`.
    passenger: 'bob',
    tokens: 12,
  })

  expect(formatRedactedMeta(metaWith('hunter2'))).toBe(JSON.stringify(metaWith('***')))
})
