// The page's entry. The part of the address after `#` selects the view, so the server needs only one route.
import { render } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { KeyPage } from './key-page.js'
import { ListPage } from './list-page.js'

const keyInAddress = (): string | null => new URLSearchParams(location.hash.slice(1)).get('key')

function App() {
  const [key, setKey] = useState(keyInAddress)
  const [filter, setFilter] = useState({ search: '', kind: '' })
  useEffect(() => {
    addEventListener('hashchange', () => setKey(keyInAddress()))
  }, [])
  return key === null ? <ListPage filter={filter} onFilter={setFilter} /> : <KeyPage key={key} name={key} />
}

render(<App />, document.body)
