// The URL fragment, such as `#key=sync&state=failed`, holds everything that selects a view. So a link reproduces the
// view, and the server needs only one route.
import { useEffect, useLayoutEffect, useState } from 'preact/hooks'

export interface Route {
  readonly params: URLSearchParams
  /** An empty value removes its parameter. */
  update(change: Record<string, string>): void
}

const readParams = (): URLSearchParams => new URLSearchParams(location.hash.slice(1))

/** Where the user left a view, by its fragment: the scroll position, and the link that they followed. */
const exits = new Map<string, { readonly scrollY: number; readonly href: string; readonly index: number }>()
let listHref = '#all'

/** Leads back to the list as the user left it. */
export const linkToList = (): string => listHref

export function useRoute(): Route {
  const [params, setParams] = useState(readParams)
  useLayoutEffect(() => {
    history.scrollRestoration = 'manual'
    addEventListener('hashchange', () => setParams(readParams()))
    addEventListener('click', rememberExit)
  }, [])
  if (!params.has('key')) listHref = currentHref()

  const update = (change: Record<string, string>): void => {
    const entries = Object.entries({ ...Object.fromEntries(readParams()), ...change })
    const nextParams = new URLSearchParams(entries.filter(([, value]) => value !== ''))
    // Replacing the entry keeps each typed letter out of the browser's history.
    history.replaceState(null, '', `${location.href.split('#')[0]}#${nextParams}`)
    setParams(nextParams)
  }
  return { params, update }
}

const currentHref = (): string => location.hash || '#all'

const findLinks = (href: string): HTMLElement[] => [...document.links].filter(({ hash }) => hash === href)

function rememberExit({ target }: MouseEvent): void {
  const link = (target as Element).closest('a')
  if (link) exits.set(currentHref(), { scrollY, href: link.hash, index: findLinks(link.hash).indexOf(link) })
}

/** When the user returns to a view, restores its scroll position and focus. The browser would do so too early. */
export function useRestoredPosition(hasData: boolean): void {
  useEffect(() => {
    const exit = exits.get(currentHref())
    if (!hasData || exit === undefined) return
    exits.delete(currentHref())

    const link = findLinks(exit.href)[exit.index]
    link?.closest('details')?.setAttribute('open', '')
    link?.focus()
    scrollTo(0, exit.scrollY)
  }, [hasData])
}
