// The buttons that stop a holder or free a key. Both name the token that the user saw.
import { useRef, useState } from 'preact/hooks'
import type { KeyView } from '../src/ui/views.js'
import { duration } from '../src/ui/words.js'
import { shown } from './format.js'
import { act, messageOf } from './server.js'

const DONE = {
  stop: 'The holder is asked to stop. It learns of that at its next renewal.',
  free: 'The key was freed.',
}

export function Actions({ view: { row, lease }, onResult }: { view: KeyView; onResult(text: string): void }) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [typed, setTyped] = useState('')
  /** The dialog is about the holder at the time when it was opened. */
  const [target, setTarget] = useState({ token: 0, ttlMs: 0, holder: '' })
  const run = (action: 'stop' | 'free', token: number) =>
    act(action, row.key, token)
      .then((isDone) => (isDone ? DONE[action] : 'Nothing was done: the key has changed hands meanwhile.'), messageOf)
      .then(onResult)
  const open = (token: number, ttlMs: number) => {
    setTarget({ token, ttlMs, holder: row.holders.map(({ holder }) => holder).join(', ') })
    setTyped('')
    dialog.current?.showModal()
  }
  const free = (event: Event) => {
    event.preventDefault()
    dialog.current?.close()
    void run('free', target.token)
  }
  return (
    <div class="actions">
      <button type="button" disabled={!lease} onClick={() => lease && run('stop', lease.token)}>
        Ask to stop
      </button>
      <button type="button" class="is-bad" disabled={!lease} onClick={() => lease && open(lease.token, lease.ttlMs)}>
        Free now…
      </button>
      <dialog ref={dialog} aria-labelledby="question">
        <form onSubmit={free}>
          <h2 id="question">Free {shown(row.key)} now?</h2>
          <p>
            {shown(target.holder)} may still be working. Until it notices (up to {duration(target.ttlMs)}), two
            processes can work at the same time. Only writes with a fence are safe.
          </p>
          <label>
            Type the key to confirm
            <input value={typed} autocomplete="off" onInput={({ currentTarget }) => setTyped(currentTarget.value)} />
          </label>
          <div class="actions">
            <button type="button" onClick={() => dialog.current?.close()}>
              Cancel
            </button>
            <button type="submit" class="is-bad" disabled={typed !== shown(row.key)}>
              Free the key
            </button>
          </div>
        </form>
      </dialog>
    </div>
  )
}
