// Any poll can remove or disable the control that has the keyboard's focus. The browser then moves the focus to the
// body, and the user has to find their place again. This moves it to the closest element around that control instead.

export function keepFocusInPlace(): void {
  /** The focused element, followed by its ancestors as they were when it got the focus. */
  let path: HTMLElement[] = []
  addEventListener('focusin', (event) => {
    path = event.composedPath().filter((node) => node instanceof HTMLElement)
  })
  addEventListener('pointerdown', () => {
    path = []
  })

  const isUsable = (element: HTMLElement): boolean => element.isConnected && !element.matches(':disabled')
  const observer = new MutationObserver(() => {
    const [focused] = path
    if (focused === undefined || isUsable(focused)) return
    const closest = path.find(isUsable)
    if (closest !== undefined && closest !== document.body) focusContainer(closest)
  })
  observer.observe(document.body, { subtree: true, childList: true, attributeFilter: ['disabled'] })
}

/** Focuses an element that is no control, so that Tab continues from there. */
export function focusContainer(element: HTMLElement): void {
  element.tabIndex = -1
  element.focus({ preventScroll: true })
}
