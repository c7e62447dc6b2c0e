// Two modules can define a namespace of the same name with different loaders, such as one for admins and one for public
// profiles. Neither may read the other's values, so once a name has two loaders, each gets a shape of its own. An
// invalidation still removes the entries of all shapes.
//
// Loaders are compared by source code, because an application may create a new function for each request. The code is
// no part of the shape while a name has one loader, or any deploy that renames a variable would empty the cache. A
// second loader cannot be rejected, because bundlers and hot reloading produce several texts of the same loader.
import { getOrInsert } from '../../core/maps.js'
import { restrictShapeToLoader } from '../names.js'

export class LoaderShapes {
  /** By encoding and namespace. */
  readonly #loaders = new Map<string, { readonly firstCode: string; hasOthers: boolean }>()

  /** Returns a function that gives the definition's shape, which can change when another one is added. */
  addDefinition(
    namespace: string,
    encodingShape: string,
    { load, loadMany }: { readonly load?: unknown; readonly loadMany?: unknown },
  ): () => string {
    if ((load ?? loadMany) === undefined) return () => encodingShape

    const code = `${load} ${loadMany}`
    const id = `${encodingShape} ${namespace}`
    const loaders = getOrInsert(this.#loaders, id, () => ({ firstCode: code, hasOthers: false }))
    loaders.hasOthers ||= loaders.firstCode !== code

    let ownShape: string | undefined
    return () => {
      if (loaders.hasOthers) ownShape ??= restrictShapeToLoader(encodingShape, code)
      return ownShape ?? encodingShape
    }
  }
}
