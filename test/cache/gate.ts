// Stops code at one point until a test lets it go on.

export class Gate {
  open: () => void = () => {}
  #arrive: () => void = () => {}
  readonly reached = new Promise<void>((resolve) => {
    this.#arrive = resolve
  })
  readonly #opened = new Promise<void>((resolve) => {
    this.open = resolve
  })

  readonly wait = (): Promise<void> => {
    this.#arrive()
    return this.#opened
  }
}
