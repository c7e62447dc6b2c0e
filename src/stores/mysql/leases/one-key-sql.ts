// Stored procedures that run one operation on one key, by the rules of `protocol/protocol.ts`. Each procedure locks the
// key's row first and reads the clock afterwards. If it read the clock first, a lease could expire before the row is
// locked, and the procedure would still treat the lease as held. The row lock also guards the key's rows in other
// tables. If the row is already locked, the procedure does not wait. It answers with the code -7 (locked), and the
// store calls again.
//
// schema.ts replaces the names in braces. Installed procedures stay in the database when the library is updated. So a
// change of their behaviour needs a new schema version: see `stores/shared/sql/schema-version.ts`.
//
// Times and tokens are in µs of the server's clock, and `ttl` and `poll` are in ms. A key is free if `claim` is empty
// or `expires_us` has passed. For a free key, `expires_us` is the time at which it became free. The column `more` is 1
// if the key may have rows in {waiters} or in {ended} (withdrawn or forcibly revoked claims). Usually `more` is 0, and
// the procedures skip those tables.
import { SHARED } from '../../shared/sql/shared-rows.js'
import { NOW } from '../driver/names.js'
import { hasRoom, IS_SHARED, QUEUE_LIMIT, READ_HOLDER, RENEW_SHARED, SHARE, unshare } from './limit-sql.js'

/**
 * Locks the row of a key and reads it into variables. v_token stays NULL if there is no row, or another transaction has
 * locked it.
 */
const LOCK = `SELECT token, claim, holder, ttl_ms, expires_us, revoked, more, reserved_us, last_ended
    INTO v_token, v_claim, v_holder, v_ttl, v_expires, v_revoked, v_more, v_reserved, v_last_ended
    FROM {leases} WHERE lease_key = p_key FOR UPDATE SKIP LOCKED`

/** The variables of LOCK. */
const ROW = `DECLARE v_us, v_token, v_ttl, v_expires, v_reserved BIGINT;
  DECLARE v_claim, v_last_ended, v_head VARBINARY(255);
  DECLARE v_holder VARBINARY(1024);
  DECLARE v_revoked, v_more, v_there, v_tries, v_place INT DEFAULT 0;`

/**
 * LOCK finds nothing both for a locked row and for a missing row. This query sets v_there to 1 if the row exists. It
 * has to be a SELECT INTO, because a query within SET or IF would wait for the lock.
 */
export const IS_THERE = 'SELECT COUNT(*) INTO v_there FROM {leases} WHERE lease_key = p_key'

/**
 * The place at which a queue begins: tenths of a second, wrapped to fit an INT. If queues began at 0, a waiter could
 * take a place that a restore is about to load.
 */
const FIRST_PLACE = 'v_us DIV 100000 MOD 1000000000'

/** Lets the procedure continue when a SELECT INTO finds no row. The variables then keep their values. */
const KEEP_VARIABLES = 'DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;'

/** Sets `variable` to 1 if the table of leases has any row. */
export const hasRowsInto = (variable: string): string =>
  `SELECT COUNT(*) INTO ${variable} FROM (SELECT 1 FROM {leases} LIMIT 1) any_row`

/**
 * A restore creates the table of leases empty, and stops if it then loads a key that was inserted meanwhile. This sets
 * v_there to 1 while the table is empty and has just been created. An installation creates the meta table after this
 * table, and is thus not mistaken for a restore. The creation time is in whole seconds.
 */
const IS_RESTORING = `${hasRowsInto('v_there')};
        IF v_there THEN SET v_there = 0;
        ELSE
          SELECT COUNT(*) INTO v_there FROM {created:} l JOIN {created:_meta} m
            WHERE l.at > m.at AND l.at BETWEEN NOW(3) - INTERVAL 1500000 MICROSECOND AND NOW(3) + INTERVAL 1 SECOND;
        END IF`

/**
 * Like LOCK, but creates the row if there is none. Leaves the procedure with -7 if the row is locked, or if a restore is
 * about to load it.
 */
const LOCK_OR_CREATE = `WHILE v_token IS NULL DO
    ${LOCK};
    IF v_token IS NULL THEN
      ${IS_THERE};
      IF NOT v_there THEN
        ${IS_RESTORING};
      END IF;
      SET v_tries = v_tries + 1;
      IF v_there OR v_tries > 3 THEN
        SET o_is = -7;
        LEAVE step;
      END IF;
      INSERT INTO {leases} (lease_key, token, expires_us) SELECT p_key, pruned_token, ${NOW} FROM {meta}
        ON DUPLICATE KEY UPDATE lease_key = VALUES(lease_key);
    END IF;
  END WHILE;
  SET v_us = ${NOW};`

/**
 * Handles a lock timeout (error 1205), which means that another transaction is inserting the same row. The error has
 * rolled back this statement only, unless the server is configured to roll back the transaction.
 */
const ON_LOCK_TIMEOUT = `DECLARE EXIT HANDLER FOR 1205 BEGIN
    IF @@innodb_rollback_on_timeout THEN RESIGNAL; END IF;
    SET o_is = -7;
  END;`

const HELD = "v_claim <> '' AND v_us < v_expires"

/**
 * Whether the claim was the last holder, and released the key itself. A repeated release then succeeds again.
 */
const hasReleased = (claim: string) => `(v_last_ended = ${claim} AND NOT (v_more
    AND EXISTS (SELECT 1 FROM {ended} WHERE lease_key = p_key AND claim = ${claim} AND revoked)))`

/** Sets o_is to the reason why p_claim does not hold the key: 0 expired, -1 taken, -2 revoked, -3 released. */
const WHY_LOST = `IF v_claim = p_claim THEN SET o_is = IF(v_revoked, -2, 0);
  ELSEIF v_more AND EXISTS (SELECT 1 FROM {ended} WHERE lease_key = p_key AND claim = p_claim) THEN
    SET o_is = IF((SELECT revoked FROM {ended} WHERE lease_key = p_key AND claim = p_claim), -2, -3);
  ELSEIF v_last_ended = p_claim THEN SET o_is = -3;
  ELSE SET o_is = IF(v_claim IN ('', '${SHARED}'), 0, -1);
  END IF;`

/**
 * Passes a free key to the first waiter. The procedure first removes the waiters that have stopped polling. If the key
 * was reserved for a waiter that did not acquire it in time, that waiter is removed too. The key is then reserved for
 * the first remaining waiter, for one poll interval of that waiter.
 *
 * p_reserved is the time at which the reservation ends, or 0. o_head is the claim of the first remaining waiter, or
 * NULL.
 */
const PASS_TURN = `PROCEDURE {procedure:pass_turn}(IN p_key VARBINARY(512), IN p_us BIGINT, INOUT p_reserved BIGINT, OUT o_head VARBINARY(255))
BEGIN
  DECLARE v_before, v_poll BIGINT;
  DECLARE v_place BIGINT;
  DECLARE v_missed INT DEFAULT p_reserved <> 0 AND p_us >= p_reserved;
  ${KEEP_VARIABLES}
  SELECT place INTO v_before FROM {waiters} WHERE lease_key = p_key ORDER BY place LIMIT 1;
  IF v_before IS NOT NULL THEN
    DELETE FROM {waiters} WHERE lease_key = p_key AND (fresh_us <= p_us OR (v_missed AND place = v_before));
    SELECT place, claim, poll_ms INTO v_place, o_head, v_poll FROM {waiters} WHERE lease_key = p_key ORDER BY place LIMIT 1;
    IF v_place IS NULL THEN SET p_reserved = 0;
    ELSEIF v_place <> v_before OR p_reserved = 0 THEN SET p_reserved = p_us + v_poll * 1000;
    END IF;
  END IF;
END`

/** Removes a claim from the queue, and frees the key if that claim holds it. */
const END_CLAIM = `PROCEDURE {procedure:end_claim}(IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_us BIGINT, INOUT p_reserved BIGINT)
BEGIN
  IF p_claim = (SELECT claim FROM {waiters} WHERE lease_key = p_key ORDER BY place LIMIT 1) THEN SET p_reserved = 0; END IF;
  DELETE FROM {waiters} WHERE lease_key = p_key AND claim = p_claim;
  UPDATE {leases} SET last_ended = claim, expires_us = p_us, revoked = 0, claim = '' WHERE lease_key = p_key AND claim = p_claim;
END`

/** Stores when the first waiter's reservation ends, and recomputes the column `more`. */
const WRITE_QUEUE_STATE = `UPDATE {leases} SET reserved_us = v_reserved,
      more = EXISTS (SELECT 1 FROM {waiters} WHERE lease_key = p_key) OR EXISTS (SELECT 1 FROM {ended} WHERE lease_key = p_key)
    WHERE lease_key = p_key`

/**
 * Sets the answer to a refused acquire. o_token is the key's token. If the key is held, o_holder is a holder, and
 * o_left is the time until the earliest expiry of a lease. If the key is reserved, o_holder is the first waiter, and
 * o_left is the time until the reservation ends.
 */
const REFUSAL = `SET o_token = v_token, o_holder = '', o_left = 0;
  IF ${IS_SHARED} THEN
    SELECT holder INTO o_holder FROM {holders} WHERE lease_key = p_key AND v_us < expires_us ORDER BY token LIMIT 1;
    SELECT MIN(expires_us) - v_us INTO o_left FROM {holders} WHERE lease_key = p_key AND v_us < expires_us;
  ELSEIF ${HELD} THEN
    SET o_holder = v_holder, o_left = v_expires - v_us;
  ELSEIF v_more THEN
    SELECT holder, GREATEST(0, v_reserved - v_us) INTO o_holder, o_left FROM {waiters} WHERE lease_key = p_key ORDER BY place LIMIT 1;
  END IF;`

/**
 * Handles every case of an acquire. p_floor is the lowest acceptable token, or 0. p_replaces is an earlier claim that
 * this request ends, or NULL.
 *
 * - o_is: 1 granted, -1 held, -2 reserved for a waiter, -3 the claim has ended, -4 revoked, -7 locked, -8 no token
 *   left.
 * - o_replaced: 1 if p_replaces held the key, 0 if it did not, and -1 if p_replaces is NULL.
 * - o_wake: the claim of the waiter for which this call has reserved the key.
 */
const ACQUIRE_ONE = `PROCEDURE {procedure:acquire_one}(
  IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_holder VARBINARY(1024), IN p_ttl BIGINT, IN p_poll BIGINT,
  IN p_replaces VARBINARY(255), IN p_floor BIGINT, IN p_meta MEDIUMBLOB, IN p_limit INT,
  OUT o_is INT, OUT o_token BIGINT, OUT o_left BIGINT, OUT o_holder VARBINARY(1024), OUT o_replaced INT, OUT o_wake VARBINARY(255))
step: BEGIN
  ${ROW}
  DECLARE v_next, v_was_reserved, v_own_token BIGINT;
  DECLARE v_free, v_has_room, v_own_revoked INT;
  ${KEEP_VARIABLES}
  ${ON_LOCK_TIMEOUT}
  SET o_replaced = -1, o_left = 0, o_token = 0;
  ${LOCK_OR_CREATE}
  IF v_last_ended = p_claim OR (v_more AND EXISTS (SELECT 1 FROM {ended} WHERE lease_key = p_key AND claim = p_claim)) THEN
    SET o_is = -3;
    ${REFUSAL}
    LEAVE step;
  END IF;
  IF NOT (${HELD}) OR v_claim <=> p_replaces OR v_claim = '${SHARED}' THEN
    -- A new holder has to wait for transactions that are tied to the old lease (whileHeld of the fence).
    SELECT 1 INTO v_free FROM {leases} FORCE INDEX (by_token) WHERE lease_key = p_key AND token = v_token FOR UPDATE SKIP LOCKED;
    IF v_free IS NULL THEN
      SET o_is = -7;
      LEAVE step;
    END IF;
    SET v_next = GREATEST(v_token + 1, IF(p_floor > 0, p_floor, v_us));
    IF v_next > 9007199254740991 THEN
      SET o_is = -8;
      LEAVE step;
    END IF;
  END IF;

  SET v_was_reserved = v_reserved;
  IF p_replaces IS NOT NULL THEN
    IF ${IS_SHARED} THEN
    ${unshare('p_replaces')}
    END IF;
    SET o_replaced = (v_claim = p_replaces AND v_us < v_expires) OR ${hasReleased('p_replaces')};
    CALL {procedure:end_claim}(p_key, p_replaces, v_us, v_reserved);
    IF v_claim = p_replaces THEN SET v_claim = '', v_last_ended = p_replaces, v_revoked = 0; END IF;
  END IF;
  IF v_more AND NOT (${HELD}) THEN CALL {procedure:pass_turn}(p_key, v_us, v_reserved, v_head); END IF;

  IF p_limit > 1 OR ${IS_SHARED} THEN
    IF ${IS_SHARED} THEN ${READ_HOLDER} END IF;
    IF ${IS_SHARED} OR NOT (${HELD}) THEN
      SELECT ${hasRoom({ key: 'p_key', keyClaim: 'v_claim', claim: 'p_claim', limit: 'p_limit' })} INTO v_has_room;
    END IF;
  END IF;

  IF v_own_revoked OR (${HELD} AND v_claim = p_claim AND v_revoked) THEN
    SET o_is = -4;
    ${REFUSAL}
  ELSEIF ${HELD} AND v_claim = p_claim THEN
    SET o_is = 1, o_token = GREATEST(v_token, p_floor);
    UPDATE {leases} SET token = o_token, expires_us = GREATEST(expires_us, v_us + p_ttl * 1000) WHERE lease_key = p_key;
  ELSEIF v_own_token IS NOT NULL THEN
    SET o_is = 1, o_token = v_own_token;
    UPDATE {holders} SET expires_us = GREATEST(expires_us, v_us + p_ttl * 1000) WHERE lease_key = p_key AND claim = p_claim;
    UPDATE {leases} SET expires_us = GREATEST(expires_us, v_us + p_ttl * 1000) WHERE lease_key = p_key;
  ELSEIF v_has_room IS NOT TRUE AND (${HELD} OR (v_head IS NOT NULL AND v_head <> p_claim)) THEN
    SET o_is = IF(${HELD}, -1, -2);
    ${REFUSAL}
    IF p_poll > 0 THEN
      IF p_limit > 1 THEN
        ${QUEUE_LIMIT}
      END IF;
      UPDATE {waiters} SET poll_ms = p_poll, fresh_us = v_us + 2000 * p_poll WHERE lease_key = p_key AND claim = p_claim;
      IF NOT EXISTS (SELECT 1 FROM {waiters} WHERE lease_key = p_key AND claim = p_claim) THEN
        DELETE FROM {waiters} WHERE lease_key = p_key AND fresh_us <= v_us;
        SET v_place = (SELECT COALESCE(MAX(place), ${FIRST_PLACE}) + 1 FROM {waiters} WHERE lease_key = p_key);
        INSERT INTO {waiters} (lease_key, place, claim, holder, since_us, poll_ms, fresh_us)
          VALUES (p_key, v_place, p_claim, p_holder, v_us, p_poll, v_us + 2000 * p_poll);
        IF NOT v_more THEN UPDATE {leases} SET more = 1 WHERE lease_key = p_key; END IF;
      END IF;
    END IF;
    IF v_reserved <> v_was_reserved THEN
      SET o_wake = v_head;
      UPDATE {leases} SET reserved_us = v_reserved WHERE lease_key = p_key;
    END IF;
    LEAVE step;
  ELSE
    SET o_is = 1, o_token = v_next, v_reserved = 0;
    IF v_more THEN
      DELETE FROM {waiters} WHERE lease_key = p_key AND claim = p_claim;
      DELETE FROM {ended} WHERE lease_key = p_key AND until_us <= v_us;
    END IF;
    IF p_limit > 1 THEN
      ${SHARE}
    END IF;
    UPDATE {leases} SET token = v_next, claim = IF(p_limit > 1, '${SHARED}', p_claim), holder = p_holder, ttl_ms = p_ttl, granted_us = v_us,
      expires_us = GREATEST(v_us + p_ttl * 1000, IF(${IS_SHARED}, v_expires, 0)), revoked = 0, changes = changes + 1, meta = p_meta WHERE lease_key = p_key;
  END IF;
  IF v_more OR v_reserved <> v_was_reserved THEN ${WRITE_QUEUE_STATE}; END IF;
END`

/** o_is: 1 renewed, -7 locked, or a code of WHY_LOST. */
const RENEW_ONE = `PROCEDURE {procedure:renew_one}(IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_ttl BIGINT, IN p_is_last INT,
  OUT o_is INT)
step: BEGIN
  ${ROW}
  DECLARE v_own_token, v_own_revoked BIGINT;
  ${KEEP_VARIABLES}
  ${LOCK};
  SET v_us = ${NOW};
  IF v_token IS NULL THEN
    ${IS_THERE};
    SET o_is = IF(v_there, -7, 0);
  ELSEIF v_claim = p_claim AND v_us < v_expires AND NOT v_revoked THEN
    UPDATE {leases} SET expires_us = GREATEST(expires_us, v_us + p_ttl * 1000), ttl_ms = p_ttl WHERE lease_key = p_key;
    SET o_is = 1;
  ELSE
    IF ${IS_SHARED} THEN ${READ_HOLDER} END IF;
    IF v_own_token IS NULL THEN
      ${WHY_LOST}
    ELSEIF v_own_revoked THEN SET o_is = -2;
    ELSE
      ${RENEW_SHARED}
      SET o_is = 1;
    END IF;
  END IF;
END`

/**
 * o_is: 1 released, -7 locked, or a code of WHY_LOST. o_wake: the claim of the waiter to wake, or an empty text if the
 * key has no waiters.
 */
const RELEASE_ONE = `PROCEDURE {procedure:release_one}(IN p_key VARBINARY(512), IN p_claim VARBINARY(255), OUT o_is INT, OUT o_wake VARBINARY(255))
step: BEGIN
  ${ROW}
  ${KEEP_VARIABLES}
  ${LOCK};
  SET v_us = ${NOW};
  IF v_token IS NULL THEN
    ${IS_THERE};
    SET o_is = IF(v_there, -7, 0);
  ELSEIF NOT (v_claim = p_claim AND v_us < v_expires) THEN
    IF ${IS_SHARED} THEN
    ${unshare('p_claim')}
      IF v_more AND v_claim = '' THEN
        CALL {procedure:pass_turn}(p_key, v_us, v_reserved, o_wake);
        ${WRITE_QUEUE_STATE};
      ELSEIF v_more THEN
        SELECT claim INTO o_wake FROM {waiters} WHERE lease_key = p_key AND fresh_us > v_us ORDER BY place LIMIT 1;
      END IF;
    END IF;
    IF ${hasReleased('p_claim')} THEN SET o_is = 1;
    ELSE
      ${WHY_LOST}
    END IF;
  ELSE
    SET o_is = 1, o_wake = '';
    IF v_more THEN
      CALL {procedure:end_claim}(p_key, p_claim, v_us, v_reserved);
      CALL {procedure:pass_turn}(p_key, v_us, v_reserved, v_head);
      SET o_wake = COALESCE(v_head, '');
      ${WRITE_QUEUE_STATE};
    ELSE
      UPDATE {leases} SET last_ended = claim, expires_us = v_us, revoked = 0, claim = '' WHERE lease_key = p_key;
    END IF;
  END IF;
END`

/**
 * Ends a claim and records it in {ended}. If a delayed acquire with this claim arrives afterwards, it is refused. o_is:
 * 1 done, -7 locked.
 */
const FORGET_ONE = `PROCEDURE {procedure:forget_one}(IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_keep_ms BIGINT, IN p_revoked INT,
  OUT o_is INT, OUT o_wake VARBINARY(255))
step: BEGIN
  ${ROW}
  ${KEEP_VARIABLES}
  ${ON_LOCK_TIMEOUT}
  ${LOCK_OR_CREATE}
  SET o_is = 1;
  DELETE FROM {ended} WHERE lease_key = p_key AND until_us <= v_us;
  INSERT INTO {ended} (lease_key, claim, until_us, revoked)
    VALUES (p_key, p_claim, v_us + GREATEST(p_keep_ms, 2 * v_ttl) * 1000, p_revoked)
    ON DUPLICATE KEY UPDATE until_us = VALUES(until_us), revoked = VALUES(revoked);
  CALL {procedure:end_claim}(p_key, p_claim, v_us, v_reserved);
  IF ${IS_SHARED} THEN
    ${unshare('p_claim')}
  END IF;
  IF v_claim = p_claim OR NOT (${HELD}) THEN
    CALL {procedure:pass_turn}(p_key, v_us, v_reserved, v_head);
    SET o_wake = COALESCE(v_head, '');
  END IF;
  ${WRITE_QUEUE_STATE};
END`

export const ONE_KEY_PROCEDURES: readonly string[] = [
  PASS_TURN,
  END_CLAIM,
  ACQUIRE_ONE,
  RENEW_ONE,
  RELEASE_ONE,
  FORGET_ONE,
]
