// `holdfast/ui`: a page that shows locks, leaders, schedules and partitions, and their problems for programs.
export { createUi, type Ui, type UiOptions, type UiRequest, type UiResponse } from './create-ui.js'
export { findProblems, type Problem } from './find-problems.js'
