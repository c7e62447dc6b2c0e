// Calls the provider of payments and shipping, and wraps its errors. Express would send an error's `status` as the
// shop's own, and a 4xx tells a customer who may have paid that nothing was bought.

/** Stands in for your HTTP client. Like axios, it throws an error with the response's status. */
async function post(path, body, idempotencyKey) {
  const response = await fetch(`${process.env.PROVIDER_URL}${path}`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'idempotency-key': idempotencyKey },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(10_000),
  })
  const text = await response.text()
  if (!response.ok) throw Object.assign(new Error(`${response.status} ${text}`), { status: response.status })
}

export async function charge({ id, customer, cents }) {
  try {
    await post('/charges', { customer, cents }, `charge-${id}`)
    return 'paid'
  } catch (cause) {
    if (cause.status === 402) return 'declined' // with this provider, only 402 proves that nothing was charged
    throw new Error('the payment failed', { cause })
  }
}

export async function ship({ id, customer, product }) {
  try {
    await post('/shipments', { customer, product }, `shipment-${id}`)
  } catch (cause) {
    throw new Error('shipping failed', { cause })
  }
}
