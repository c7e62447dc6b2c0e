// Node's `util.inspect.custom`, for code that also runs without Node's modules.

/** This property only affects how an object is printed. Prisma adds it to results with computed fields. */
export const INSPECT: unique symbol = Symbol.for('nodejs.util.inspect.custom')
