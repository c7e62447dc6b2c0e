// @module-tag unit
// The Role is printed as YAML, so a name that a parser could read as a number, a boolean or null must be quoted.
import { expect, it } from 'vitest'
import { kubernetesRole } from '../../../../src/stores/kubernetes/index.js'

it.each(['1234', '007', '1234e56', '0x1f', 'true', 'no', 'on', 'y', 'null'])('the Role quotes the name %s', (name) => {
  expect(kubernetesRole({ namespace: name, name })).toContain(`  name: "${name}"\n  namespace: "${name}"\n`)
})

it.each(['jobs', '1st', 'team-1', 'notes'])('the Role leaves the name %s unquoted', (name) => {
  expect(kubernetesRole({ namespace: name, name })).toContain(`  name: ${name}\n  namespace: ${name}\n`)
})
