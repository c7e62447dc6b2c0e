// A queue from which any entry can be removed in constant time, for waiters that give up. It is a doubly linked list.

/** An entry of the queue. */
export interface FifoNode<T> {
  readonly value: T
  previous: FifoNode<T> | undefined
  next: FifoNode<T> | undefined
  isQueued: boolean
}

export class Fifo<T> {
  #first: FifoNode<T> | undefined
  #last: FifoNode<T> | undefined
  #size = 0

  get size(): number {
    return this.#size
  }

  get first(): T | undefined {
    return this.#first?.value
  }

  push(value: T): FifoNode<T> {
    const place: FifoNode<T> = { value, previous: this.#last, next: undefined, isQueued: true }
    if (this.#last === undefined) this.#first = place
    else this.#last.next = place
    this.#last = place
    this.#size++
    return place
  }

  shift(): T | undefined {
    const place = this.#first
    if (place === undefined) return undefined
    this.remove(place)
    return place.value
  }

  remove(place: FifoNode<T>): void {
    if (!place.isQueued) return
    place.isQueued = false
    if (place.previous === undefined) this.#first = place.next
    else place.previous.next = place.next
    if (place.next === undefined) this.#last = place.previous
    else place.next.previous = place.previous
    this.#size--
  }

  *[Symbol.iterator](): IterableIterator<T> {
    for (let place = this.#first; place !== undefined; place = place.next) yield place.value
  }
}
