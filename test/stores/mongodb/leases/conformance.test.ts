// The MongoDB store under the whole suite, on a replica set of one member.
import { useMongodb } from '../harness.js'
import { runMongodbConformance } from './conformance.js'

runMongodbConformance('MongoDB, one member', useMongodb())
