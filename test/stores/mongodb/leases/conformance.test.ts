// The MongoDB store under the whole suite, on a replica set of one member.
import { mongodbFixtureForSuite } from '../harness.js'
import { defineConformanceTests } from './conformance.js'

defineConformanceTests('MongoDB, one member', mongodbFixtureForSuite())
