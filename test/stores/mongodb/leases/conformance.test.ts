// Runs the whole conformance suite against the MongoDB store, on a one-member replica set.
import { mongodbFixtureForSuite } from '../harness.js'
import { defineConformanceTests } from './conformance.js'

defineConformanceTests('MongoDB, one member', mongodbFixtureForSuite())
