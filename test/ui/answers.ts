// Asks a page's handler what its browser would ask.
import type { Ui } from '../../src/ui/index.js'
import type { KeyView, ListView } from '../../src/ui/views.js'

export const ask = (ui: Ui, query: Record<string, string>, init?: RequestInit): Promise<Response> =>
  ui.fetch(new Request(`http://app.test/admin?${new URLSearchParams(query)}`, init))

export const listOf = async (ui: Ui, query: { search?: string; kind?: string } = {}): Promise<ListView> =>
  (await ask(ui, { data: 'list', ...query })).json() as Promise<ListView>

export const keyOf = async (ui: Ui, key: string): Promise<KeyView> =>
  (await ask(ui, { data: 'key', key })).json() as Promise<KeyView>
