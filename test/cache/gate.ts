// Pauses code at one point until the test lets it continue, which forces the order of events in a race.

/** The code under test awaits `wait()`. The test awaits `reached`, acts during the pause, and then calls `open()`. */
export class Gate {
  open: () => void = () => {}
  #markReached: () => void = () => {}
  readonly reached = new Promise<void>((resolve) => {
    this.#markReached = resolve
  })
  readonly #opened = new Promise<void>((resolve) => {
    this.open = resolve
  })

  readonly wait = (): Promise<void> => {
    this.#markReached()
    return this.#opened
  }
}
