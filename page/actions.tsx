// The action buttons on a key's page, and their confirmation dialogs. A request to stop a holder or release a key
// includes the fencing token that the user saw, so that the server can ignore it if the holder has changed since.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { formatRoughDuration } from '../src/tasks/health/format.js'
import type { KeyView, LeaseAction, TaskAction } from '../src/ui/views.js'
import { describeRequestError, postAction } from './api.js'
import { escapeUnprintable, formatTimestamp } from './format.js'

type Action = LeaseAction | TaskAction

const HOLDER_CHANGED = 'Nothing was done, because the holder has changed. Check the current holder and try again.'

const RESULT_MESSAGES: Record<Action, [done: string, nothingToDo: string]> = {
  stop: ['The holder was asked to stop. It will notice at its next renewal.', HOLDER_CHANGED],
  free: ['The key was released.', HOLDER_CHANGED],
  // These two need no success message, because key-page.tsx shows a notice for as long as the run is pending.
  runNow: ['', 'A run was already requested.'],
  retry: ['', 'There is no run to retry, or a run was already requested.'],
  pause: ['The schedule was paused. Any run in progress will continue.', 'The schedule was already paused.'],
  resume: ['The schedule was resumed.', 'The schedule was not paused.'],
  forget: ['Its records were deleted.', 'It has no records.'],
}

/** The action that awaits confirmation. It keeps the holder from when the dialog opened, whatever later polls show. */
type Confirmation = { action: 'free'; token: number; ttlMs: number; holder: string } | { action: 'forget' }

type ActionsProps = { view: KeyView; nowMs: number; onResult(text: string): void }

export function Actions({ view: { row, lease }, nowMs, onResult }: ActionsProps) {
  const [confirmation, setConfirmation] = useState<Confirmation>()
  const { key, kind, holders, schedule, partitions } = row

  const runAction = (action: Action, token?: number) => {
    if (action === 'forget') onResult('Checking that no process is using it. This can take 30 seconds.')
    void postAction(action, key, token)
      .then((isDone) => {
        const [doneMessage, nothingToDoMessage] = RESULT_MESSAGES[action]
        return isDone ? doneMessage : nothingToDoMessage
      }, describeRequestError)
      .then(onResult)
  }
  const button = (text: string, onClick: () => void, { isDisabled = false, isBad = false } = {}) => (
    <button type="button" class={isBad ? 'is-bad' : ''} disabled={isDisabled} onClick={onClick}>
      {text}
    </button>
  )

  const isInUse = holders.length > 0 || (partitions?.owners.length ?? 0) > 0
  const isPaused = schedule?.pausedMs !== undefined
  const isRunRequested = schedule?.requestedMs !== undefined
  const holder = holders.map(({ holder }) => holder).join(', ')
  const dialogProps = { name: key, onClose: () => setConfirmation(undefined) }

  return (
    <div class="actions">
      {schedule?.retryableMs !== undefined &&
        button(
          `Retry the run scheduled for ${formatTimestamp(schedule.retryableMs, nowMs)}`,
          () => runAction('retry'),
          {
            isDisabled: isRunRequested,
          },
        )}
      {schedule && button('Run now', () => runAction('runNow'), { isDisabled: isRunRequested })}
      {schedule && (isPaused ? button('Resume', () => runAction('resume')) : button('Pause', () => runAction('pause')))}
      {kind !== 'partition' && (
        <>
          {button('Ask to stop', () => lease && runAction('stop', lease.token), { isDisabled: !lease })}
          {button('Force release…', () => lease && setConfirmation({ action: 'free', ...lease, holder }), {
            isDisabled: !lease,
            isBad: true,
          })}
        </>
      )}
      {kind !== 'lease' &&
        button('Forget…', () => setConfirmation({ action: 'forget' }), { isDisabled: isInUse, isBad: true })}
      {confirmation?.action === 'free' && (
        <ConfirmDialog
          {...dialogProps}
          title={`Force release ${escapeUnprintable(key)}?`}
          verb="Release the key"
          onYes={() => runAction('free', confirmation.token)}
        >
          {escapeUnprintable(confirmation.holder)} may still be working. Until it notices (up to{' '}
          {formatRoughDuration(confirmation.ttlMs)}), two processes can work at the same time. Only fenced writes are
          safe.
        </ConfirmDialog>
      )}
      {confirmation?.action === 'forget' && (
        <ConfirmDialog
          {...dialogProps}
          title={`Forget ${escapeUnprintable(key)}?`}
          verb="Delete its records"
          onYes={() => runAction('forget')}
        >
          Do this after you have removed it from the code. This deletes its history and paused state. Nothing is deleted
          while a process still uses it.
        </ConfirmDialog>
      )}
    </div>
  )
}

interface ConfirmDialogProps {
  /** The key, which the user must type to confirm. */
  name: string
  title: string
  verb: string
  children: ComponentChildren
  onYes(): void
  onClose(): void
}

function ConfirmDialog({ name, title, verb, children, onYes, onClose }: ConfirmDialogProps) {
  const dialog = useRef<HTMLDialogElement>(null)
  const [typedKey, setTypedKey] = useState('')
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
          <input
            value={typedKey}
            autocomplete="off"
            onInput={({ currentTarget }) => setTypedKey(currentTarget.value)}
          />
        </label>
        <div class="actions">
          <button type="button" onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          <button type="submit" class="is-bad" disabled={typedKey !== escapeUnprintable(name)}>
            {verb}
          </button>
        </div>
      </form>
    </dialog>
  )
}
