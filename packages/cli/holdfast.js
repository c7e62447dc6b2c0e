#!/usr/bin/env node
// The command `holdfast` with all database clients installed beside this file, for machines without a project.
import { holdfast } from 'holdfast/cli'

await holdfast({ clientsBeside: import.meta.url })
