// Node's `util.inspect.custom`, for code that also runs without Node's modules.

/** This property only affects how an object is printed. Prisma adds it to results with computed fields. */
export const INSPECT_SYMBOL: unique symbol = Symbol.for('nodejs.util.inspect.custom')

/** Returns the first symbol under which an object has data that `Object.entries` omits. */
export const findDataSymbol = (object: object): symbol | undefined =>
  Object.getOwnPropertySymbols(object).find(
    (symbol) => symbol !== INSPECT_SYMBOL && Object.prototype.propertyIsEnumerable.call(object, symbol),
  )
