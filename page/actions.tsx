// The buttons of a key. Those that stop a holder or free a key name the token that the user saw.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { formatRoughDuration } from '../src/tasks/health/format.js'
import type { KeyView, LeaseAction, TaskAction } from '../src/ui/views.js'
import { describeRequestError, postAction } from './api.js'
import { escapeUnprintable, formatTimestamp } from './format.js'

type Action = LeaseAction | TaskAction

const CHANGED_HANDS = 'Nothing was done, because the holder has changed. Check the current holder and try again.'

const RESULTS: Record<Action, [done: string, nothingToDo: string]> = {
  stop: ['The holder was asked to stop. It will notice at its next renewal.', CHANGED_HANDS],
  free: ['The key was released.', CHANGED_HANDS],
  // The page shows a request for as long as it waits.
  runNow: ['', 'A run was already requested.'],
  retry: ['', 'There is no run to retry, or a run was already requested.'],
  pause: ['The schedule was paused. Any run in progress will continue.', 'The schedule was already paused.'],
  resume: ['The schedule was resumed.', 'The schedule was not paused.'],
  forget: ['Its records were deleted.', 'It has no records.'],
}

/** A question is about the holder at the time when it was asked. */
type Question = { action: 'free'; token: number; ttlMs: number; holder: string } | { action: 'forget' }

type ActionsProps = { view: KeyView; nowMs: number; onResult(text: string): void }

export function Actions({ view: { row, lease }, nowMs, onResult }: ActionsProps) {
  const [question, setQuestion] = useState<Question>()
  const { key, kind, holders, schedule, partitions } = row
  const run = (action: Action, token?: number) => {
    if (action === 'forget') onResult('Checking that no process is using it. This can take 30 seconds.')
    void postAction(action, key, token)
      .then((isDone) => RESULTS[action][isDone ? 0 : 1], describeRequestError)
      .then(onResult)
  }
  const button = (text: string, onClick: () => void, { isDisabled = false, isBad = false } = {}) => (
    <button type="button" class={isBad ? 'is-bad' : ''} disabled={isDisabled} onClick={onClick}>
      {text}
    </button>
  )
  const isInUse = holders.length > 0 || (partitions?.owners.length ?? 0) > 0
  const isRequested = schedule?.requestedMs !== undefined
  const holder = holders.map(({ holder }) => holder).join(', ')
  const dialog = { name: key, onClose: () => setQuestion(undefined) }
  return (
    <div class="actions">
      {schedule?.retryableMs !== undefined &&
        button(`Retry the run scheduled for ${formatTimestamp(schedule.retryableMs, nowMs)}`, () => run('retry'), {
          isDisabled: isRequested,
        })}
      {schedule && button('Run now', () => run('runNow'), { isDisabled: isRequested })}
      {schedule &&
        (schedule.pausedMs === undefined ? button('Pause', () => run('pause')) : button('Resume', () => run('resume')))}
      {kind !== 'partition' && (
        <>
          {button('Ask to stop', () => lease && run('stop', lease.token), { isDisabled: !lease })}
          {button('Force release…', () => lease && setQuestion({ action: 'free', ...lease, holder }), {
            isDisabled: !lease,
            isBad: true,
          })}
        </>
      )}
      {kind !== 'lease' &&
        button('Forget…', () => setQuestion({ action: 'forget' }), { isDisabled: isInUse, isBad: true })}
      {question?.action === 'free' && (
        <Confirm
          {...dialog}
          title={`Force release ${escapeUnprintable(key)}?`}
          verb="Release the key"
          onYes={() => run('free', question.token)}
        >
          {escapeUnprintable(question.holder)} may still be working. Until it notices (up to{' '}
          {formatRoughDuration(question.ttlMs)}), two processes can work at the same time. Only fenced writes are safe.
        </Confirm>
      )}
      {question?.action === 'forget' && (
        <Confirm
          {...dialog}
          title={`Forget ${escapeUnprintable(key)}?`}
          verb="Delete its records"
          onYes={() => run('forget')}
        >
          Do this after you have removed it from the code. This deletes its history and paused state. Nothing is deleted
          while a process still uses it.
        </Confirm>
      )}
    </div>
  )
}

interface ConfirmProps {
  name: string
  title: string
  verb: string
  children: ComponentChildren
  onYes(): void
  onClose(): void
}

function Confirm({ name, title, verb, children, onYes, onClose }: ConfirmProps) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [typed, setTyped] = useState('')
  useEffect(() => dialog.current?.showModal(), [])
  const submit = (event: Event) => {
    event.preventDefault()
    dialog.current?.close()
    onYes()
  }
  return (
    <dialog ref={dialog} aria-labelledby="question" onClose={onClose}>
      <form onSubmit={submit}>
        <h2 id="question">{title}</h2>
        <p>{children}</p>
        <label>
          Type the key to confirm
          <input value={typed} autocomplete="off" onInput={({ currentTarget }) => setTyped(currentTarget.value)} />
        </label>
        <div class="actions">
          <button type="button" onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          <button type="submit" class="is-bad" disabled={typed !== escapeUnprintable(name)}>
            {verb}
          </button>
        </div>
      </form>
    </dialog>
  )
}
