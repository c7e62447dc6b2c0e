// `holdfast/ui`: a page that shows locks, leaders, schedules and partitions.
export { createUi, type Ui, type UiOptions, type UiRequest, type UiResponse } from './create-ui.js'
