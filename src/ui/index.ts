// `holdfast/ui`: the web UI for locks, leaders, schedules and partitions, and a function that lists their problems.
export { createUi, type Ui, type UiOptions, type UiRequest, type UiResponse } from './create-ui.js'
export { findProblems, type Problem } from './find-problems.js'
