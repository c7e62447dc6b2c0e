// `BoundedMap` is a map with a maximum number of entries.
import { expect, it } from 'vitest'
import { BoundedMap } from '../../src/core/bounded-map.js'

it('a full BoundedMap evicts the entry that was set longest ago', () => {
  const map = new BoundedMap<number>(2)

  // Setting `a` again makes `b` the oldest entry.
  for (const key of ['a', 'b', 'a', 'c']) map.set(key, 0)

  expect([...map.keys()]).toEqual(['a', 'c'])
})
