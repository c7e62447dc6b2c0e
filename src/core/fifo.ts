// A queue from which any entry can be removed in constant time, for waiters that give up. It is a doubly linked list.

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
    const node: FifoNode<T> = { value, previous: this.#last, next: undefined, isQueued: true }
    if (this.#last === undefined) this.#first = node
    else this.#last.next = node
    this.#last = node
    this.#size++
    return node
  }

  shift(): T | undefined {
    const node = this.#first
    if (node === undefined) return undefined
    this.remove(node)
    return node.value
  }

  remove(node: FifoNode<T>): void {
    if (!node.isQueued) return
    node.isQueued = false
    if (node.previous === undefined) this.#first = node.next
    else node.previous.next = node.next
    if (node.next === undefined) this.#last = node.previous
    else node.next.previous = node.previous
    this.#size--
  }

  *[Symbol.iterator](): IterableIterator<T> {
    for (let node = this.#first; node !== undefined; node = node.next) yield node.value
  }
}
