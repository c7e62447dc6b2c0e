// The action buttons on a key's page, and their confirmation dialogs. A request to stop a holder or release a key
// includes the fencing token that the user saw, so that the server can ignore it if the holder has changed since.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { formatRoughDuration } from '../src/tasks/health/format.js'
import { ALL_HOLDERS, type KeyView } from '../src/ui/views.js'
import { describeRequestError, postAction } from './api.js'
import { escapeUnprintable, formatTimestamp } from './format.js'
import { type Action, describeFailure, describeResult, type Notice } from './notices.js'
import { findAwaitedDate } from './single-run.js'

/** The holders whom an action affects. `holder` has their names. */
type Target = { token: number; ttlMs: number; holder: string }

/** The action that awaits confirmation. It keeps the holder from when the dialog opened, whatever later polls show. */
type Confirmation = ({ action: 'stop' | 'free' } & Target) | { action: 'forget' | 'runNow' }

type ActionsProps = { view: KeyView; nowMs: number; onNotice(notice: Notice): void }

export function Actions({ view: { row, lease }, nowMs, onNotice }: ActionsProps) {
  const [confirmation, setConfirmation] = useState<Confirmation>()
  const [isBusy, setBusy] = useState(false)
  const { key, kind, holders, limit, schedule, partitions } = row

  const runAction = async (action: Action, target?: Partial<Target>): Promise<void> => {
    setBusy(true)
    if (action === 'forget') onNotice({ text: `Checking that no process is using ${key}. This can take 30 seconds.` })
    const holder = target?.token === ALL_HOLDERS ? 'every holder' : (target?.holder ?? '')
    const notice = await postAction(action, key, target?.token).then(
      (isDone) => describeResult(action, isDone, key, isDone ? holder : (target?.holder ?? '')),
      (error: unknown) => describeFailure(action, key, describeRequestError(error)),
    )
    setBusy(false)
    onNotice(notice)
  }
  const button = (text: string, onClick: () => void, { isDisabled = false, isBad = false } = {}) => (
    <button
      type="button"
      class={isBad ? 'is-bad' : ''}
      disabled={isDisabled}
      aria-disabled={isBusy || isDisabled}
      onClick={isBusy ? undefined : onClick}
    >
      {text}
    </button>
  )

  const isInUse = holders.length > 0 || (partitions?.owners.length ?? 0) > 0
  const isPaused = schedule?.pausedMs !== undefined
  const isRunRequested = schedule?.requestedMs !== undefined
  const holder = holders.map(({ holder }) => holder).join(', ')
  const isSemaphore = limit > 1
  const target = lease && { token: isSemaphore ? ALL_HOLDERS : lease.token, ttlMs: lease.ttlMs, holder }
  const confirmForHolders = (action: 'stop' | 'free') => target && setConfirmation({ action, ...target })
  const onClose = () => setConfirmation(undefined)

  const awaitedDateMs = findAwaitedDate(schedule, nowMs)
  const runNow = (): void => {
    if (awaitedDateMs === undefined) void runAction('runNow')
    else if (awaitedDateMs <= nowMs) void runAction('backfill', { token: awaitedDateMs })
    else setConfirmation({ action: 'runNow' })
  }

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
      {schedule &&
        button((awaitedDateMs ?? 0) > nowMs ? 'Run now…' : 'Run now', runNow, { isDisabled: isRunRequested })}
      {schedule && (isPaused ? button('Resume', () => runAction('resume')) : button('Pause', () => runAction('pause')))}
      {kind !== 'partition' && (
        <>
          {isSemaphore
            ? button('Ask all to stop…', () => confirmForHolders('stop'))
            : button('Ask to stop', () => runAction('stop', target), { isDisabled: !lease })}
          {button('Force release…', () => confirmForHolders('free'), { isDisabled: !lease, isBad: true })}
        </>
      )}
      {kind !== 'lease' &&
        button('Forget…', () => setConfirmation({ action: 'forget' }), { isDisabled: isInUse, isBad: true })}
      {confirmation?.action === 'runNow' && awaitedDateMs !== undefined && (
        <ConfirmDialog
          title={`Run ${escapeUnprintable(key)} before its date?`}
          verb="Start an extra run"
          onYes={() => runAction('runNow')}
          onClose={onClose}
        >
          This does not replace its single run, so the job will run again at {formatTimestamp(awaitedDateMs, nowMs)}
          {isPaused && ' if you resume it before then'}. To run it only once, change its date in the code.
        </ConfirmDialog>
      )}
      {confirmation?.action === 'stop' && (
        <ConfirmDialog
          title={`Stop all holders of ${escapeUnprintable(key)}?`}
          verb="Ask all to stop"
          onYes={() => runAction('stop', confirmation)}
          onClose={onClose}
        >
          {describeAllHolders(confirmation)}
        </ConfirmDialog>
      )}
      {confirmation?.action === 'free' && (
        <ConfirmDialog
          textToType={escapeUnprintable(key)}
          onClose={onClose}
          title={`Force release ${escapeUnprintable(key)}?`}
          verb="Release the key"
          onYes={() => runAction('free', confirmation)}
        >
          {confirmation.token === ALL_HOLDERS
            ? `${describeAllHolders(confirmation)} Each`
            : escapeUnprintable(confirmation.holder)}{' '}
          may still be working. Until it notices (up to {formatRoughDuration(confirmation.ttlMs)}), the next holder can
          work at the same time. Only fenced writes are safe.
        </ConfirmDialog>
      )}
      {confirmation?.action === 'forget' && (
        <ConfirmDialog
          textToType={escapeUnprintable(key)}
          onClose={onClose}
          title={`Forget ${escapeUnprintable(key)}?`}
          verb="Delete its records"
          onYes={() => runAction('forget')}
        >
          Do this only after you have removed it from the code. Nothing is deleted while a running process uses it, but
          a stopped worker looks the same as a removed job. If that worker starts again, the job returns without its
          history{isPaused ? ', and is no longer paused.' : '.'}
        </ConfirmDialog>
      )}
    </div>
  )
}

const describeAllHolders = ({ holder }: Target): string =>
  `This affects ${escapeUnprintable(holder)}, and any process that becomes a holder before you confirm.`

interface ConfirmDialogProps {
  /** The key, if the user must type it to confirm. */
  textToType?: string
  title: string
  verb: string
  children: ComponentChildren
  onYes(): void
  onClose(): void
}

function ConfirmDialog({ textToType = '', title, verb, children, onYes, onClose }: ConfirmDialogProps) {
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
        {textToType && (
          <label>
            Type the key to confirm
            <input
              value={typedKey}
              autocomplete="off"
              onInput={({ currentTarget }) => setTypedKey(currentTarget.value)}
            />
          </label>
        )}
        <div class="actions">
          <button type="button" onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          <button type="submit" class="is-bad" disabled={typedKey !== textToType}>
            {verb}
          </button>
        </div>
      </form>
    </dialog>
  )
}
