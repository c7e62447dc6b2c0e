-- Holdfast: leases, version 2
-- The procedures implement src/protocol/protocol.ts. Each call of the store is one transaction.

-- A procedure NAME_one decides about one key. It locks the row first, and then reads the clock. In the other order, a
-- lease could expire in between and still count as held. The row lock also guards the rows of that key in the other
-- tables. If the row is already locked, the procedure answers locked, and the store calls again.

-- The procedures acquire, renew and release take a batch of requests, as JSON that is sorted by key and has texts in
-- hex. A bulk statement decides the common case for all keys, and NAME_one decides each remaining request.
-- An ordinal counts the requests from 1.

-- A variable would hide a column of the same name, so all have a prefix: p_ for input, o_ for output, v_ for local.
-- The server cannot notify clients. So o_wake tells the store which claim to wake: NULL for none, empty for any.

SET NAMES utf8mb4;

SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION,ERROR_FOR_DIVISION_BY_ZERO';

CREATE TABLE IF NOT EXISTS `holdfast_lease` (
  -- One row for each key: KeyState of src/protocol/state.ts. A key is free if claim is empty or expires_us has passed.
  -- Columns that end in _us are instants, in microseconds since 1970 by the clock of the server.
  lease_key VARBINARY(512) NOT NULL,             -- the name of the lock
  token BIGINT NOT NULL DEFAULT 0,               -- the fencing token of the latest grant, normally equal to granted_us
  claim VARBINARY(255) NOT NULL DEFAULT '',      -- the id of the granted request, empty once ended, or (shared)
  holder VARBINARY(1024) NOT NULL DEFAULT '',    -- the name of the latest holder, for display
  ttl_ms BIGINT NOT NULL DEFAULT 0,              -- the TTL of the latest grant or renewal
  granted_us BIGINT NOT NULL DEFAULT 0,          -- when the latest lease was granted
  expires_us BIGINT NOT NULL DEFAULT 0,          -- when the key becomes free, or became free
  changes BIGINT NOT NULL DEFAULT 0,             -- the number of grants
  revoked TINYINT NOT NULL DEFAULT 0,            -- if 1, the current holders cannot renew
  more TINYINT NOT NULL DEFAULT 0,               -- if 0, the key has no waiters or ended claims to look up
  reserved_us BIGINT NOT NULL DEFAULT 0,         -- until when the free key is reserved for the first waiter, or 0
  last_ended VARBINARY(255) NOT NULL DEFAULT '', -- the claim whose lease was ended last, to recognize repeated requests
  meta MEDIUMBLOB,                               -- the JSON that the holder attached to its lease
  PRIMARY KEY (lease_key),
  -- fence.whileHeld locks an entry of this index. A new grant changes the token, and so has to wait for that lock.
  -- A renewal must not wait, so no index covers a column that it changes.
  UNIQUE KEY by_token (lease_key, token)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARACTER SET = utf8mb4;

CREATE TABLE IF NOT EXISTS `holdfast_lease_waiter` (
  -- The queue of each key. The first waiter is its head. A row with the empty key stores the position of pruning.
  lease_key VARBINARY(512) NOT NULL, -- the key that the waiter wants
  place BIGINT NOT NULL,             -- the order of the queue, lowest first
  claim VARBINARY(255) NOT NULL,     -- the id of the waiting request
  holder VARBINARY(1024) NOT NULL,   -- the name of the waiter, for display
  since_us BIGINT NOT NULL,          -- when it joined the queue
  poll_ms BIGINT NOT NULL,           -- how often it repeats its acquire
  fresh_us BIGINT NOT NULL,          -- when this entry expires: two poll intervals after the latest acquire
  PRIMARY KEY (lease_key, place)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARACTER SET = utf8mb4;

CREATE TABLE IF NOT EXISTS `holdfast_lease_waiter_limit` (
  -- The limits of waiters, if above 1. With a separate table, the upgrade from version 1 needs no privilege to alter.
  lease_key VARBINARY(512) NOT NULL, -- the key that the waiter wants
  claim VARBINARY(255) NOT NULL,     -- the id of the waiting request
  fresh_us BIGINT NOT NULL,          -- as in the queue, or else this row is left from an earlier request and is ignored
  max_holders INT NOT NULL,          -- the limit of the request
  PRIMARY KEY (lease_key, claim)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARACTER SET = utf8mb4;

CREATE TABLE IF NOT EXISTS `holdfast_lease_holder` (
  -- The leases that were granted with a limit above 1. They count only while the claim of their key is (shared).
  lease_key VARBINARY(512) NOT NULL,  -- the key that the holders share
  claim VARBINARY(255) NOT NULL,      -- the id of the granted request
  holder VARBINARY(1024) NOT NULL,    -- the name of the holder, for display
  token BIGINT NOT NULL,              -- the fencing token of this lease
  max_holders INT NOT NULL,           -- the limit of its request: the most holders at once, including itself
  granted_us BIGINT NOT NULL,         -- when this lease was granted
  expires_us BIGINT NOT NULL,         -- when this lease expires
  revoked TINYINT NOT NULL DEFAULT 0, -- if 1 here or in the row of the key, this holder cannot renew
  meta MEDIUMBLOB,                    -- the JSON that the holder attached to its lease
  PRIMARY KEY (lease_key, claim)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARACTER SET = utf8mb4;

CREATE TABLE IF NOT EXISTS `holdfast_lease_ended` (
  -- Claims that were withdrawn, or revoked by force. A delayed acquire of such a claim is refused.
  lease_key VARBINARY(512) NOT NULL, -- the key that the claim held or wanted
  claim VARBINARY(255) NOT NULL,     -- the id of the ended request
  until_us BIGINT NOT NULL,          -- when this entry may be deleted
  revoked TINYINT NOT NULL,          -- 1 if revoked, 0 if withdrawn
  PRIMARY KEY (lease_key, claim)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARACTER SET = utf8mb4;

CREATE TABLE IF NOT EXISTS `holdfast_lease_meta` (
  -- One row for the whole store.
  id TINYINT NOT NULL,                        -- always 1
  version INT NOT NULL,                       -- the version of the tables and procedures
  pruned_token BIGINT NOT NULL DEFAULT 0,     -- the highest token of any deleted key: new keys start above it
  name CHAR(36) CHARACTER SET ascii NOT NULL, -- a UUID, by which a quorum detects that a node is a replica of another
  PRIMARY KEY (id)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC DEFAULT CHARACTER SET = utf8mb4;

INSERT INTO `holdfast_lease_meta` (id, version, name) VALUES (1, 2, UUID()) ON DUPLICATE KEY UPDATE id = 1;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_pass_turn`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_pass_turn`(
  IN p_key VARBINARY(512), IN p_now_us BIGINT, INOUT p_reserved_us BIGINT, OUT o_head_claim VARBINARY(255)
) SQL SECURITY INVOKER
BEGIN
  -- passTurn of protocol.ts: advances the queue of a free key. Drops the waiters that have stopped polling, and the
  -- head if it has missed its reservation. Then reserves the key for the new head, for one poll interval.
  -- A reservation that is still running is not extended. The caller stores p_reserved_us.
  DECLARE v_old_head_place, v_new_head_place, v_poll_ms BIGINT;
  DECLARE v_missed INT DEFAULT p_reserved_us <> 0 AND p_now_us >= p_reserved_us;
  DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;

  SELECT place INTO v_old_head_place FROM `holdfast_lease_waiter` WHERE lease_key = p_key ORDER BY place LIMIT 1;
  IF v_old_head_place IS NOT NULL THEN
    DELETE FROM `holdfast_lease_waiter`
    WHERE lease_key = p_key AND (fresh_us <= p_now_us OR (v_missed AND place = v_old_head_place));

    SELECT place, claim, poll_ms INTO v_new_head_place, o_head_claim, v_poll_ms
    FROM `holdfast_lease_waiter` WHERE lease_key = p_key ORDER BY place LIMIT 1;
    IF v_new_head_place IS NULL THEN
      SET p_reserved_us = 0;
    ELSEIF v_new_head_place <> v_old_head_place OR p_reserved_us = 0 THEN
      SET p_reserved_us = p_now_us + v_poll_ms * 1000;
    END IF;
  END IF;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_end_claim`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_end_claim`(
  IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_now_us BIGINT, INOUT p_reserved_us BIGINT
) SQL SECURITY INVOKER
BEGIN
  -- endClaim of protocol.ts: removes a claim from the queue, and ends its exclusive lease if it has one.
  -- A reservation ends when the head leaves. The caller stores p_reserved_us.
  IF p_claim = (SELECT claim FROM `holdfast_lease_waiter` WHERE lease_key = p_key ORDER BY place LIMIT 1) THEN
    SET p_reserved_us = 0;
  END IF;
  DELETE FROM `holdfast_lease_waiter` WHERE lease_key = p_key AND claim = p_claim;
  UPDATE `holdfast_lease` SET last_ended = claim, expires_us = p_now_us, revoked = 0, claim = ''
  WHERE lease_key = p_key AND claim = p_claim;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_acquire_one`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_acquire_one`(
  IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_holder VARBINARY(1024),
  IN p_ttl_ms BIGINT, IN p_poll_ms BIGINT,
  IN p_replaces VARBINARY(255), IN p_token_floor BIGINT, IN p_meta MEDIUMBLOB, IN p_limit INT,
  OUT o_code INT, OUT o_token BIGINT, OUT o_remaining_us BIGINT, OUT o_holder VARBINARY(1024),
  OUT o_replaced INT, OUT o_wake VARBINARY(255)
) SQL SECURITY INVOKER
step: BEGIN
  -- acquire of protocol.ts.
  --   p_poll_ms      0 if the request does not join the queue
  --   p_replaces     an earlier claim to end, or NULL
  --   p_token_floor  the lowest acceptable token, or 0
  --   o_code         ok, locked, no token left, or why the request is refused
  DECLARE v_now_us BIGINT;
  DECLARE v_is_locked INT DEFAULT 0;
  -- A copy of the row of the key. v_token stays NULL if the row is missing or locked.
  DECLARE v_token, v_ttl_ms, v_expires_us, v_reserved_us BIGINT;
  DECLARE v_claim, v_last_ended VARBINARY(255);
  DECLARE v_holder VARBINARY(1024);
  DECLARE v_revoked, v_more INT DEFAULT 0;

  DECLARE v_head_claim VARBINARY(255);
  DECLARE v_next_token, v_reserved_before_us, v_own_token BIGINT;
  DECLARE v_has_token_lock, v_limits_have_room, v_own_revoked INT;
  DECLARE v_place INT DEFAULT 0;
  DECLARE v_attempts, v_table_has_rows INT DEFAULT 0;
  DECLARE EXIT HANDLER FOR 1205 /* lock timeout */ BEGIN
    -- Another transaction is inserting the same key.
    IF @@innodb_rollback_on_timeout THEN
      RESIGNAL;
    END IF;
    SET o_code = -7 /* locked */;
  END;
  DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;
  SET o_replaced = -1 /* replaces nothing */, o_remaining_us = 0, o_token = 0;

  -- Lock the row, and create it if there is none.
  WHILE v_token IS NULL DO
    SELECT token, claim, holder, ttl_ms, expires_us, revoked, more, reserved_us, last_ended
    INTO v_token, v_claim, v_holder, v_ttl_ms, v_expires_us, v_revoked, v_more, v_reserved_us, v_last_ended
    FROM `holdfast_lease` WHERE lease_key = p_key FOR UPDATE SKIP LOCKED;
    IF v_token IS NULL THEN
      -- If the row exists, it was skipped because another transaction has locked it.
      SELECT COUNT(*) INTO v_is_locked FROM `holdfast_lease` WHERE lease_key = p_key;
      IF NOT v_is_locked THEN
        -- A restore creates the table empty, and stops if it then loads a key that was inserted meanwhile. So all keys
        -- count as locked while the table is empty, just created, and newer than the meta table. The last condition excludes
        -- a fresh installation, which creates the meta table last. Creation times are in whole seconds.
        SELECT COUNT(*) INTO v_table_has_rows FROM (SELECT 1 FROM `holdfast_lease` LIMIT 1) any_row;
        IF NOT v_table_has_rows THEN
          SELECT COUNT(*) INTO v_is_locked
          FROM (SELECT create_time AS at FROM information_schema.tables
            WHERE table_schema = DATABASE() AND table_name = _utf8mb4 X'686f6c64666173745f6c65617365') leases_created
          JOIN (SELECT create_time AS at FROM information_schema.tables
            WHERE table_schema = DATABASE() AND table_name = _utf8mb4 X'686f6c64666173745f6c656173655f6d657461') meta_created
          WHERE leases_created.at > meta_created.at
            AND leases_created.at BETWEEN NOW(3) - INTERVAL 1500000 MICROSECOND AND NOW(3) + INTERVAL 1 SECOND;
        END IF;
      END IF;
      SET v_attempts = v_attempts + 1;
      IF v_is_locked OR v_attempts > 3 THEN
        SET o_code = -7 /* locked */;
        LEAVE step;
      END IF;
      INSERT INTO `holdfast_lease` (lease_key, token, expires_us)
      SELECT p_key, pruned_token, TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6)) FROM `holdfast_lease_meta`
      ON DUPLICATE KEY UPDATE lease_key = VALUES(lease_key);
    END IF;
  END WHILE;
  SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));

  -- hasEnded: a delayed request of a claim that has ended must not get the key.
  IF v_last_ended = p_claim
    OR (v_more AND EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key AND claim = p_claim))
  THEN
    SET o_code = -3 /* ended */;
    -- refusal: reports the oldest holder and the earliest expiry, or else the head of the queue and its reservation.
    SET o_token = v_token, o_holder = '', o_remaining_us = 0;
    IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
      SELECT holder INTO o_holder
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND v_now_us < expires_us ORDER BY token LIMIT 1;
      SELECT MIN(expires_us) - v_now_us INTO o_remaining_us
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND v_now_us < expires_us;
    ELSEIF v_claim <> '' AND v_now_us < v_expires_us THEN
      SET o_holder = v_holder, o_remaining_us = v_expires_us - v_now_us;
    ELSEIF v_more THEN
      SELECT holder, GREATEST(0, v_reserved_us - v_now_us) INTO o_holder, o_remaining_us
      FROM `holdfast_lease_waiter` WHERE lease_key = p_key ORDER BY place LIMIT 1;
    END IF;
    LEAVE step;
  END IF;

  -- If the key may get a new holder, check that its token can be raised before anything is changed.
  IF NOT (v_claim <> '' AND v_now_us < v_expires_us) OR v_claim <=> p_replaces OR v_claim = '(shared)' THEN
    -- Transactions that called fence.whileHeld under the old lease have locked this entry of the index.
    SELECT 1 INTO v_has_token_lock FROM `holdfast_lease` FORCE INDEX (by_token)
    WHERE lease_key = p_key AND token = v_token FOR UPDATE SKIP LOCKED;
    IF v_has_token_lock IS NULL THEN
      SET o_code = -7 /* locked */;
      LEAVE step;
    END IF;
    -- nextToken: the floor of the request or else the time, but always above the previous token.
    SET v_next_token = GREATEST(v_token + 1, IF(p_token_floor > 0, p_token_floor, v_now_us));
    IF v_next_token > 9007199254740991 /* 2^53 - 1 */ THEN
      SET o_code = -8 /* no token left */;
      LEAVE step;
    END IF;
  END IF;

  SET v_reserved_before_us = v_reserved_us;
  -- endClaim: the request may replace an earlier claim. The answer says whether that claim held the key.
  IF p_replaces IS NOT NULL THEN
    IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
      -- endClaim, for a shared key: removes a holder, and notes it in v_last_ended.
      DELETE FROM `holdfast_lease_holder` WHERE lease_key = p_key AND claim = p_replaces AND v_now_us < expires_us;
      IF ROW_COUNT() > 0 THEN
        SELECT GREATEST(v_now_us, COALESCE(MAX(expires_us), 0)), p_replaces INTO v_expires_us, v_last_ended
        FROM `holdfast_lease_holder` WHERE lease_key = p_key;
        IF v_expires_us = v_now_us THEN
          -- No unexpired holder remains, so the key is free.
          SET v_claim = '', v_revoked = 0;
        END IF;
        UPDATE `holdfast_lease`
        SET claim = v_claim, revoked = v_revoked, expires_us = v_expires_us, last_ended = v_last_ended
        WHERE lease_key = p_key;
      END IF;
    END IF;
    SET o_replaced = (v_claim = p_replaces AND v_now_us < v_expires_us)
      OR (v_last_ended = p_replaces AND NOT (
        v_more AND EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key AND claim = p_replaces AND revoked)
      ));
    CALL `holdfast_lease_v2_end_claim`(p_key, p_replaces, v_now_us, v_reserved_us);
    IF v_claim = p_replaces THEN
      SET v_claim = '', v_last_ended = p_replaces, v_revoked = 0;
    END IF;
  END IF;
  IF v_more AND NOT (v_claim <> '' AND v_now_us < v_expires_us) THEN
    CALL `holdfast_lease_v2_pass_turn`(p_key, v_now_us, v_reserved_us, v_head_claim);
  END IF;

  -- v_limits_have_room stays NULL if no limit is involved, or if the key has an exclusive holder.
  IF p_limit > 1 OR v_claim = '(shared)' AND v_now_us < v_expires_us THEN
    -- leaseOf: v_own_token stays NULL unless the claim has an unexpired lease on a shared key.
    IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
      SELECT token, revoked OR v_revoked INTO v_own_token, v_own_revoked
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND claim = p_claim AND v_now_us < expires_us;
    END IF;
    IF v_claim = '(shared)' AND v_now_us < v_expires_us OR NOT (v_claim <> '' AND v_now_us < v_expires_us) THEN
      SELECT (
        -- hasRoom: the number of holders
        SELECT COUNT(*)
        FROM `holdfast_lease_holder` shared
        WHERE v_claim = '(shared)' AND shared.lease_key = p_key AND v_now_us < shared.expires_us
      ) + (
        -- plus the number of waiters ahead of the claim
        SELECT COUNT(*)
        FROM `holdfast_lease_waiter` waiter
        LEFT JOIN `holdfast_lease_waiter_limit` limits
          ON limits.lease_key = waiter.lease_key AND limits.claim = waiter.claim AND limits.fresh_us = waiter.fresh_us
        WHERE waiter.lease_key = p_key AND waiter.fresh_us > v_now_us AND waiter.place < (
          SELECT COALESCE(MIN(own.place), ~0 /* behind all waiters */)
          FROM `holdfast_lease_waiter` own WHERE own.lease_key = p_key AND own.claim = p_claim
        )
      ) < LEAST(
        -- must be below the limit of the claim,
        p_limit,
        (
          -- the limit of each holder,
          SELECT COALESCE(MIN(shared.max_holders), 1000 /* highest limit */)
          FROM `holdfast_lease_holder` shared
          WHERE v_claim = '(shared)' AND shared.lease_key = p_key AND v_now_us < shared.expires_us
        ),
        (
          -- and the limit of each waiter ahead.
          SELECT COALESCE(MIN(COALESCE(limits.max_holders, 1)), 1000 /* highest limit */)
          FROM `holdfast_lease_waiter` waiter
          LEFT JOIN `holdfast_lease_waiter_limit` limits
            ON limits.lease_key = waiter.lease_key AND limits.claim = waiter.claim AND limits.fresh_us = waiter.fresh_us
          WHERE waiter.lease_key = p_key AND waiter.fresh_us > v_now_us AND waiter.place < (
            SELECT COALESCE(MIN(own.place), ~0 /* behind all waiters */)
            FROM `holdfast_lease_waiter` own WHERE own.lease_key = p_key AND own.claim = p_claim
          )
        )
      ) INTO v_limits_have_room;
    END IF;
  END IF;

  -- decide: exactly one of these five cases applies.
  IF v_own_revoked OR (v_claim <> '' AND v_now_us < v_expires_us AND v_claim = p_claim AND v_revoked) THEN
    -- The claim holds the key, but was revoked.
    SET o_code = -4 /* revoked */;
    -- refusal: reports the oldest holder and the earliest expiry, or else the head of the queue and its reservation.
    SET o_token = v_token, o_holder = '', o_remaining_us = 0;
    IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
      SELECT holder INTO o_holder
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND v_now_us < expires_us ORDER BY token LIMIT 1;
      SELECT MIN(expires_us) - v_now_us INTO o_remaining_us
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND v_now_us < expires_us;
    ELSEIF v_claim <> '' AND v_now_us < v_expires_us THEN
      SET o_holder = v_holder, o_remaining_us = v_expires_us - v_now_us;
    ELSEIF v_more THEN
      SELECT holder, GREATEST(0, v_reserved_us - v_now_us) INTO o_holder, o_remaining_us
      FROM `holdfast_lease_waiter` WHERE lease_key = p_key ORDER BY place LIMIT 1;
    END IF;

  ELSEIF v_claim <> '' AND v_now_us < v_expires_us AND v_claim = p_claim THEN
    -- The claim already holds the key. It keeps its token, and its lease is never shortened.
    SET o_code = 1 /* ok */, o_token = GREATEST(v_token, p_token_floor);
    UPDATE `holdfast_lease` SET token = o_token, expires_us = GREATEST(expires_us, v_now_us + p_ttl_ms * 1000)
    WHERE lease_key = p_key;

  ELSEIF v_own_token IS NOT NULL THEN
    -- The same, if the claim is one of several holders.
    SET o_code = 1 /* ok */, o_token = v_own_token;
    UPDATE `holdfast_lease_holder` SET expires_us = GREATEST(expires_us, v_now_us + p_ttl_ms * 1000)
    WHERE lease_key = p_key AND claim = p_claim;
    UPDATE `holdfast_lease` SET expires_us = GREATEST(expires_us, v_now_us + p_ttl_ms * 1000)
    WHERE lease_key = p_key;

  ELSEIF v_limits_have_room IS NOT TRUE
    AND (v_claim <> '' AND v_now_us < v_expires_us OR (v_head_claim IS NOT NULL AND v_head_claim <> p_claim))
  THEN
    -- The key is held, or is reserved for another waiter.
    SET o_code = IF(v_claim <> '' AND v_now_us < v_expires_us, -1 /* held */, -2 /* reserved */);
    -- refusal: reports the oldest holder and the earliest expiry, or else the head of the queue and its reservation.
    SET o_token = v_token, o_holder = '', o_remaining_us = 0;
    IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
      SELECT holder INTO o_holder
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND v_now_us < expires_us ORDER BY token LIMIT 1;
      SELECT MIN(expires_us) - v_now_us INTO o_remaining_us
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND v_now_us < expires_us;
    ELSEIF v_claim <> '' AND v_now_us < v_expires_us THEN
      SET o_holder = v_holder, o_remaining_us = v_expires_us - v_now_us;
    ELSEIF v_more THEN
      SELECT holder, GREATEST(0, v_reserved_us - v_now_us) INTO o_holder, o_remaining_us
      FROM `holdfast_lease_waiter` WHERE lease_key = p_key ORDER BY place LIMIT 1;
    END IF;
    IF p_poll_ms > 0 THEN
      -- joinQueue: a claim that is already queued keeps its place.
      IF p_limit > 1 THEN
        DELETE FROM `holdfast_lease_waiter_limit` WHERE lease_key = p_key AND (claim = p_claim OR fresh_us <= v_now_us);
        INSERT INTO `holdfast_lease_waiter_limit` (lease_key, claim, fresh_us, max_holders)
        VALUES (p_key, p_claim, v_now_us + 2000 /* two polls */ * p_poll_ms, p_limit);
      END IF;
      UPDATE `holdfast_lease_waiter` SET poll_ms = p_poll_ms, fresh_us = v_now_us + 2000 /* two polls */ * p_poll_ms
      WHERE lease_key = p_key AND claim = p_claim;
      IF NOT EXISTS (SELECT 1 FROM `holdfast_lease_waiter` WHERE lease_key = p_key AND claim = p_claim) THEN
        DELETE FROM `holdfast_lease_waiter` WHERE lease_key = p_key AND fresh_us <= v_now_us;
        -- A queue starts at the time in tenths of a second, wrapped to fit an INT. If it started at 0, a waiter could
        -- take a place that a restore is about to load.
        SET v_place = (
          SELECT COALESCE(MAX(place), v_now_us DIV 100000 MOD 1000000000) + 1
          FROM `holdfast_lease_waiter` WHERE lease_key = p_key
        );
        INSERT INTO `holdfast_lease_waiter` (lease_key, place, claim, holder, since_us, poll_ms, fresh_us)
        VALUES (p_key, v_place, p_claim, p_holder, v_now_us, p_poll_ms, v_now_us + 2000 /* two polls */ * p_poll_ms);
        IF NOT v_more THEN
          UPDATE `holdfast_lease` SET more = 1 WHERE lease_key = p_key;
        END IF;
      END IF;
    END IF;
    -- If this request has passed the turn, wake the new head.
    IF v_reserved_us <> v_reserved_before_us THEN
      SET o_wake = v_head_claim;
      UPDATE `holdfast_lease` SET reserved_us = v_reserved_us WHERE lease_key = p_key;
    END IF;
    LEAVE step;

  ELSE
    -- grant: the claim leaves the queue and becomes a holder.
    SET o_code = 1 /* ok */, o_token = v_next_token, v_reserved_us = 0;
    IF v_more THEN
      DELETE FROM `holdfast_lease_waiter` WHERE lease_key = p_key AND claim = p_claim;
      DELETE FROM `holdfast_lease_ended` WHERE lease_key = p_key AND until_us <= v_now_us;
    END IF;
    IF p_limit > 1 THEN
      -- Drop the holders that have expired, or are left from an earlier use of the key.
      DELETE FROM `holdfast_lease_holder`
      WHERE lease_key = p_key AND (expires_us <= v_now_us OR NOT (v_claim = '(shared)' AND v_now_us < v_expires_us));
      -- The grant clears the flag revoked of the key, but the earlier holders must stay revoked.
      IF v_revoked THEN
        UPDATE `holdfast_lease_holder` SET revoked = 1 WHERE lease_key = p_key;
      END IF;
      INSERT INTO `holdfast_lease_holder` (lease_key, claim, holder, token, max_holders, granted_us, expires_us, meta)
      VALUES (p_key, p_claim, p_holder, v_next_token, p_limit, v_now_us, v_now_us + p_ttl_ms * 1000, p_meta);
      IF v_more THEN
        DELETE FROM `holdfast_lease_waiter_limit` WHERE lease_key = p_key AND claim = p_claim;
      END IF;
    END IF;
    UPDATE `holdfast_lease` SET
      token = v_next_token,
      claim = IF(p_limit > 1, '(shared)', p_claim),
      holder = p_holder,
      ttl_ms = p_ttl_ms,
      granted_us = v_now_us,
      expires_us = GREATEST(
        v_now_us + p_ttl_ms * 1000,
        IF(v_claim = '(shared)' AND v_now_us < v_expires_us, v_expires_us, 0)
      ),
      revoked = 0,
      changes = changes + 1,
      meta = p_meta
    WHERE lease_key = p_key;
  END IF;

  IF v_more OR v_reserved_us <> v_reserved_before_us THEN
    UPDATE `holdfast_lease` SET
      reserved_us = v_reserved_us,
      more = EXISTS (SELECT 1 FROM `holdfast_lease_waiter` WHERE lease_key = p_key)
        OR EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key)
    WHERE lease_key = p_key;
  END IF;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_renew_one`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_renew_one`(
  IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_ttl_ms BIGINT, IN p_is_last INT, OUT o_code INT
) SQL SECURITY INVOKER
step: BEGIN
  -- renew of protocol.ts. o_code is ok, locked, or why the lease is lost.
  DECLARE v_now_us BIGINT;
  DECLARE v_is_locked INT DEFAULT 0;
  -- A copy of the row of the key. v_token stays NULL if the row is missing or locked.
  DECLARE v_token, v_ttl_ms, v_expires_us, v_reserved_us BIGINT;
  DECLARE v_claim, v_last_ended VARBINARY(255);
  DECLARE v_holder VARBINARY(1024);
  DECLARE v_revoked, v_more INT DEFAULT 0;

  DECLARE v_own_token, v_own_revoked BIGINT;
  DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;

  SELECT token, claim, holder, ttl_ms, expires_us, revoked, more, reserved_us, last_ended
  INTO v_token, v_claim, v_holder, v_ttl_ms, v_expires_us, v_revoked, v_more, v_reserved_us, v_last_ended
  FROM `holdfast_lease` WHERE lease_key = p_key FOR UPDATE SKIP LOCKED;
  SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));

  IF v_token IS NULL THEN
    -- If the row exists, it was skipped because another transaction has locked it.
    SELECT COUNT(*) INTO v_is_locked FROM `holdfast_lease` WHERE lease_key = p_key;
    SET o_code = IF(v_is_locked, -7 /* locked */, 0 /* expired */);

  ELSEIF v_claim = p_claim AND v_now_us < v_expires_us AND NOT v_revoked THEN
    -- An exclusive lease is never shortened here: the store sends its last renewal as a plain UPDATE.
    UPDATE `holdfast_lease` SET expires_us = GREATEST(expires_us, v_now_us + p_ttl_ms * 1000), ttl_ms = p_ttl_ms
    WHERE lease_key = p_key;
    SET o_code = 1 /* ok */;

  ELSE
    -- leaseOf: v_own_token stays NULL unless the claim has an unexpired lease on a shared key.
    IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
      SELECT token, revoked OR v_revoked INTO v_own_token, v_own_revoked
      FROM `holdfast_lease_holder` WHERE lease_key = p_key AND claim = p_claim AND v_now_us < expires_us;
    END IF;
    IF v_own_token IS NULL THEN
      -- whyLost: the reason why the claim has no lease.
      IF v_claim = p_claim THEN
        SET o_code = IF(v_revoked, -2 /* revoked */, 0 /* expired */);
      ELSEIF v_more AND EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key AND claim = p_claim) THEN
        SET o_code = IF(
          (SELECT revoked FROM `holdfast_lease_ended` WHERE lease_key = p_key AND claim = p_claim),
          -2 /* revoked */,
          -3 /* released */
        );
      ELSEIF v_last_ended = p_claim THEN
        SET o_code = -3 /* released */;
      ELSE
        SET o_code = IF(v_claim IN ('', '(shared)'), 0 /* expired */, -1 /* taken */);
      END IF;
    ELSEIF v_own_revoked THEN
      SET o_code = -2 /* revoked */;
    ELSE
      -- Only the last renewal of a lease may shorten it. The key expires with the latest of its holders.
      UPDATE `holdfast_lease_holder` SET expires_us = GREATEST(IF(p_is_last, 0, expires_us), v_now_us + p_ttl_ms * 1000)
      WHERE lease_key = p_key AND claim = p_claim;
      IF p_is_last THEN
        SELECT MAX(expires_us) INTO v_expires_us FROM `holdfast_lease_holder` WHERE lease_key = p_key;
      END IF;
      UPDATE `holdfast_lease` SET expires_us = GREATEST(v_expires_us, v_now_us + p_ttl_ms * 1000), ttl_ms = p_ttl_ms
      WHERE lease_key = p_key;
      SET o_code = 1 /* ok */;
    END IF;
  END IF;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_release_one`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_release_one`(
  IN p_key VARBINARY(512), IN p_claim VARBINARY(255), OUT o_code INT, OUT o_wake VARBINARY(255)
) SQL SECURITY INVOKER
step: BEGIN
  -- release of protocol.ts. o_code is ok, locked, or why the lease is lost.
  DECLARE v_now_us BIGINT;
  DECLARE v_is_locked INT DEFAULT 0;
  -- A copy of the row of the key. v_token stays NULL if the row is missing or locked.
  DECLARE v_token, v_ttl_ms, v_expires_us, v_reserved_us BIGINT;
  DECLARE v_claim, v_last_ended VARBINARY(255);
  DECLARE v_holder VARBINARY(1024);
  DECLARE v_revoked, v_more INT DEFAULT 0;

  DECLARE v_head_claim VARBINARY(255);
  DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;

  SELECT token, claim, holder, ttl_ms, expires_us, revoked, more, reserved_us, last_ended
  INTO v_token, v_claim, v_holder, v_ttl_ms, v_expires_us, v_revoked, v_more, v_reserved_us, v_last_ended
  FROM `holdfast_lease` WHERE lease_key = p_key FOR UPDATE SKIP LOCKED;
  SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));

  IF v_token IS NULL THEN
    -- If the row exists, it was skipped because another transaction has locked it.
    SELECT COUNT(*) INTO v_is_locked FROM `holdfast_lease` WHERE lease_key = p_key;
    SET o_code = IF(v_is_locked, -7 /* locked */, 0 /* expired */);

  ELSEIF NOT (v_claim = p_claim AND v_now_us < v_expires_us) THEN
    -- The claim is one of several holders, or repeats its release, or has lost its lease.
    IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
      -- endClaim, for a shared key: removes a holder, and notes it in v_last_ended.
      DELETE FROM `holdfast_lease_holder` WHERE lease_key = p_key AND claim = p_claim AND v_now_us < expires_us;
      IF ROW_COUNT() > 0 THEN
        SELECT GREATEST(v_now_us, COALESCE(MAX(expires_us), 0)), p_claim INTO v_expires_us, v_last_ended
        FROM `holdfast_lease_holder` WHERE lease_key = p_key;
        IF v_expires_us = v_now_us THEN
          -- No unexpired holder remains, so the key is free.
          SET v_claim = '', v_revoked = 0;
        END IF;
        UPDATE `holdfast_lease`
        SET claim = v_claim, revoked = v_revoked, expires_us = v_expires_us, last_ended = v_last_ended
        WHERE lease_key = p_key;
      END IF;
      -- freed: a free key is reserved for the head. If holders remain, the head may have room beside them.
      IF v_more AND v_claim = '' THEN
        CALL `holdfast_lease_v2_pass_turn`(p_key, v_now_us, v_reserved_us, o_wake);
        UPDATE `holdfast_lease` SET
          reserved_us = v_reserved_us,
          more = EXISTS (SELECT 1 FROM `holdfast_lease_waiter` WHERE lease_key = p_key)
            OR EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key)
        WHERE lease_key = p_key;
      ELSEIF v_more THEN
        SELECT claim INTO o_wake
        FROM `holdfast_lease_waiter` WHERE lease_key = p_key AND fresh_us > v_now_us ORDER BY place LIMIT 1;
      END IF;
    END IF;
    -- wasReleased: by the statements above, or by an earlier request.
    IF (v_last_ended = p_claim AND NOT (
      v_more AND EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key AND claim = p_claim AND revoked)
    )) THEN
      SET o_code = 1 /* ok */;
    ELSE
      -- whyLost: the reason why the claim has no lease.
      IF v_claim = p_claim THEN
        SET o_code = IF(v_revoked, -2 /* revoked */, 0 /* expired */);
      ELSEIF v_more AND EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key AND claim = p_claim) THEN
        SET o_code = IF(
          (SELECT revoked FROM `holdfast_lease_ended` WHERE lease_key = p_key AND claim = p_claim),
          -2 /* revoked */,
          -3 /* released */
        );
      ELSEIF v_last_ended = p_claim THEN
        SET o_code = -3 /* released */;
      ELSE
        SET o_code = IF(v_claim IN ('', '(shared)'), 0 /* expired */, -1 /* taken */);
      END IF;
    END IF;

  ELSE
    -- The claim is the exclusive holder.
    SET o_code = 1 /* ok */, o_wake = '';
    IF v_more THEN
      CALL `holdfast_lease_v2_end_claim`(p_key, p_claim, v_now_us, v_reserved_us);
      CALL `holdfast_lease_v2_pass_turn`(p_key, v_now_us, v_reserved_us, v_head_claim);
      SET o_wake = COALESCE(v_head_claim, '');
      UPDATE `holdfast_lease` SET
        reserved_us = v_reserved_us,
        more = EXISTS (SELECT 1 FROM `holdfast_lease_waiter` WHERE lease_key = p_key)
          OR EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key)
      WHERE lease_key = p_key;
    ELSE
      UPDATE `holdfast_lease` SET last_ended = claim, expires_us = v_now_us, revoked = 0, claim = ''
      WHERE lease_key = p_key;
    END IF;
  END IF;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_forget_one`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_forget_one`(
  IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_ended_retention_ms BIGINT, IN p_by_revocation INT,
  OUT o_code INT, OUT o_wake VARBINARY(255)
) SQL SECURITY INVOKER
step: BEGIN
  -- forget of protocol.ts: ends a claim and lists it as ended, so that a delayed acquire of that claim is refused.
  -- o_code is ok or locked.
  DECLARE v_now_us BIGINT;
  DECLARE v_is_locked INT DEFAULT 0;
  -- A copy of the row of the key. v_token stays NULL if the row is missing or locked.
  DECLARE v_token, v_ttl_ms, v_expires_us, v_reserved_us BIGINT;
  DECLARE v_claim, v_last_ended VARBINARY(255);
  DECLARE v_holder VARBINARY(1024);
  DECLARE v_revoked, v_more INT DEFAULT 0;

  DECLARE v_head_claim VARBINARY(255);
  DECLARE v_attempts, v_table_has_rows INT DEFAULT 0;
  DECLARE EXIT HANDLER FOR 1205 /* lock timeout */ BEGIN
    -- Another transaction is inserting the same key.
    IF @@innodb_rollback_on_timeout THEN
      RESIGNAL;
    END IF;
    SET o_code = -7 /* locked */;
  END;
  DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;

  -- Lock the row, and create it if there is none.
  WHILE v_token IS NULL DO
    SELECT token, claim, holder, ttl_ms, expires_us, revoked, more, reserved_us, last_ended
    INTO v_token, v_claim, v_holder, v_ttl_ms, v_expires_us, v_revoked, v_more, v_reserved_us, v_last_ended
    FROM `holdfast_lease` WHERE lease_key = p_key FOR UPDATE SKIP LOCKED;
    IF v_token IS NULL THEN
      -- If the row exists, it was skipped because another transaction has locked it.
      SELECT COUNT(*) INTO v_is_locked FROM `holdfast_lease` WHERE lease_key = p_key;
      IF NOT v_is_locked THEN
        -- A restore creates the table empty, and stops if it then loads a key that was inserted meanwhile. So all keys
        -- count as locked while the table is empty, just created, and newer than the meta table. The last condition excludes
        -- a fresh installation, which creates the meta table last. Creation times are in whole seconds.
        SELECT COUNT(*) INTO v_table_has_rows FROM (SELECT 1 FROM `holdfast_lease` LIMIT 1) any_row;
        IF NOT v_table_has_rows THEN
          SELECT COUNT(*) INTO v_is_locked
          FROM (SELECT create_time AS at FROM information_schema.tables
            WHERE table_schema = DATABASE() AND table_name = _utf8mb4 X'686f6c64666173745f6c65617365') leases_created
          JOIN (SELECT create_time AS at FROM information_schema.tables
            WHERE table_schema = DATABASE() AND table_name = _utf8mb4 X'686f6c64666173745f6c656173655f6d657461') meta_created
          WHERE leases_created.at > meta_created.at
            AND leases_created.at BETWEEN NOW(3) - INTERVAL 1500000 MICROSECOND AND NOW(3) + INTERVAL 1 SECOND;
        END IF;
      END IF;
      SET v_attempts = v_attempts + 1;
      IF v_is_locked OR v_attempts > 3 THEN
        SET o_code = -7 /* locked */;
        LEAVE step;
      END IF;
      INSERT INTO `holdfast_lease` (lease_key, token, expires_us)
      SELECT p_key, pruned_token, TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6)) FROM `holdfast_lease_meta`
      ON DUPLICATE KEY UPDATE lease_key = VALUES(lease_key);
    END IF;
  END WHILE;
  SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
  SET o_code = 1 /* ok */;

  DELETE FROM `holdfast_lease_ended` WHERE lease_key = p_key AND until_us <= v_now_us;
  INSERT INTO `holdfast_lease_ended` (lease_key, claim, until_us, revoked)
  VALUES (p_key, p_claim, v_now_us + GREATEST(p_ended_retention_ms, 2 * v_ttl_ms) * 1000, p_by_revocation)
  ON DUPLICATE KEY UPDATE until_us = VALUES(until_us), revoked = VALUES(revoked);
  CALL `holdfast_lease_v2_end_claim`(p_key, p_claim, v_now_us, v_reserved_us);
  IF v_claim = '(shared)' AND v_now_us < v_expires_us THEN
    -- endClaim, for a shared key: removes a holder, and notes it in v_last_ended.
    DELETE FROM `holdfast_lease_holder` WHERE lease_key = p_key AND claim = p_claim AND v_now_us < expires_us;
    IF ROW_COUNT() > 0 THEN
      SELECT GREATEST(v_now_us, COALESCE(MAX(expires_us), 0)), p_claim INTO v_expires_us, v_last_ended
      FROM `holdfast_lease_holder` WHERE lease_key = p_key;
      IF v_expires_us = v_now_us THEN
        -- No unexpired holder remains, so the key is free.
        SET v_claim = '', v_revoked = 0;
      END IF;
      UPDATE `holdfast_lease`
      SET claim = v_claim, revoked = v_revoked, expires_us = v_expires_us, last_ended = v_last_ended
      WHERE lease_key = p_key;
    END IF;
  END IF;

  -- freed: a free key is reserved for the head. If end_claim has just freed the key, v_claim is still the old claim.
  IF v_claim = p_claim OR NOT (v_claim <> '' AND v_now_us < v_expires_us) THEN
    CALL `holdfast_lease_v2_pass_turn`(p_key, v_now_us, v_reserved_us, v_head_claim);
    SET o_wake = COALESCE(v_head_claim, '');
  END IF;
  UPDATE `holdfast_lease` SET
    reserved_us = v_reserved_us,
    more = EXISTS (SELECT 1 FROM `holdfast_lease_waiter` WHERE lease_key = p_key)
      OR EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = p_key)
  WHERE lease_key = p_key;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_acquire`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_acquire`(
  IN p_requests LONGTEXT CHARACTER SET ascii, IN p_batch_size INT, IN p_holders LONGTEXT CHARACTER SET ascii
) SQL SECURITY INVOKER
BEGIN
  -- acquire of protocol.ts, for a batch in which no key occurs twice. p_holders is a JSON array of names.
  -- A request that a bulk statement has granted has the token at_us. Every other request has an entry in answers.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_first_holder VARBINARY(1024);
    DECLARE v_table_has_rows INT;
    DECLARE v_now_us BIGINT;
    DECLARE v_affected_rows, v_is_at_end INT DEFAULT 0;
    DECLARE v_answers LONGTEXT CHARACTER SET ascii DEFAULT '';
    -- One remaining request, and its answer.
    DECLARE v_ordinal, v_code INT DEFAULT 0;
    DECLARE v_key VARBINARY(512);
    DECLARE v_claim VARBINARY(255);
    DECLARE v_ttl_ms, v_poll_ms, v_token_floor, v_token, v_remaining_us BIGINT;
    DECLARE v_holder_index, v_has_options, v_limit, v_replaced INT;
    DECLARE v_holder, v_held_by VARBINARY(1024);
    DECLARE v_replaces, v_wake VARBINARY(255);
    DECLARE v_meta MEDIUMBLOB;
    -- The requests that the bulk statements have not granted.
    DECLARE v_remaining CURSOR FOR
      SELECT
        request.ordinal, UNHEX(request.key_hex), UNHEX(request.claim_hex),
        request.ttl_ms, request.poll_ms, request.holder_index, request.has_options
      FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
        ordinal FOR ORDINALITY,
        key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
        claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]',
        ttl_ms BIGINT PATH '$[2]',
        poll_ms BIGINT PATH '$[3]',
        holder_index INT PATH '$[4]',
        has_options INT EXISTS PATH '$[5]'
      )) request
      WHERE p_batch_size = 1 OR NOT EXISTS (
        SELECT 1 FROM `holdfast_lease` key_row
        WHERE key_row.lease_key = UNHEX(request.key_hex)
          AND key_row.claim = UNHEX(request.claim_hex)
          AND key_row.granted_us = v_now_us
          AND key_row.token = v_now_us
      )
      ORDER BY request.ordinal;
    DECLARE CONTINUE HANDLER FOR NOT FOUND SET v_is_at_end = 1;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;
    -- The server would let an administrator write to a read-only old primary.
    IF NOT (CAST(@@GLOBAL.read_only AS CHAR) IN ('0', 'OFF')) THEN
      SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = 'the server is read-only';
    END IF;
    SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));

    -- First the free keys without waiters or ended claims. Their token is the time.
    IF p_batch_size > 1 THEN
      SET v_first_holder = UNHEX(JSON_UNQUOTE(JSON_EXTRACT(p_holders, '$[0]')));
      BEGIN
        DECLARE EXIT HANDLER FOR 1205 /* lock timeout */ BEGIN
          IF @@innodb_rollback_on_timeout THEN
            RESIGNAL;
          END IF;
        END;
        INSERT INTO `holdfast_lease` (lease_key, token, claim, holder, ttl_ms, granted_us, expires_us)
        SELECT
          key_row.lease_key, v_now_us, UNHEX(request.claim_hex), v_first_holder,
          request.ttl_ms, v_now_us, v_now_us + request.ttl_ms * 1000
        FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
          key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
          claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]',
          ttl_ms BIGINT PATH '$[2]',
          holder_index INT PATH '$[4]',
          has_options INT EXISTS PATH '$[5]'
        )) request
        STRAIGHT_JOIN `holdfast_lease` key_row FORCE INDEX (PRIMARY) ON key_row.lease_key = UNHEX(request.key_hex)
        WHERE request.holder_index = 0
          AND request.has_options = 0
          AND key_row.token < v_now_us
          AND key_row.expires_us <= v_now_us
          AND key_row.last_ended <> UNHEX(request.claim_hex)
          AND key_row.more = 0
        FOR UPDATE /*!80000 OF key_row */ SKIP LOCKED
        ON DUPLICATE KEY UPDATE
          token = VALUES(token),
          claim = VALUES(claim),
          holder = VALUES(holder),
          ttl_ms = VALUES(ttl_ms),
          granted_us = VALUES(granted_us),
          expires_us = VALUES(expires_us),
          revoked = 0,
          changes = `holdfast_lease`.changes + 1,
          meta = NULL;
        SET v_affected_rows = ROW_COUNT();
      END;
    END IF;

    -- Then the new keys. An empty table is left to acquire_one, since a restore may be loading it.
    IF p_batch_size > 1 AND v_affected_rows < 2 /* affected rows per request */ * p_batch_size THEN
      SELECT COUNT(*) INTO v_table_has_rows FROM (SELECT 1 FROM `holdfast_lease` LIMIT 1) any_row;
    END IF;
    IF v_table_has_rows THEN
      BEGIN
        DECLARE EXIT HANDLER FOR 1205 /* lock timeout */ BEGIN
          IF @@innodb_rollback_on_timeout THEN
            RESIGNAL;
          END IF;
        END;
        INSERT IGNORE INTO `holdfast_lease` (lease_key, token, claim, holder, ttl_ms, granted_us, expires_us, changes)
        SELECT
          UNHEX(request.key_hex), v_now_us, UNHEX(request.claim_hex), v_first_holder,
          request.ttl_ms, v_now_us, v_now_us + request.ttl_ms * 1000, 1
        FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
          key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
          claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]',
          ttl_ms BIGINT PATH '$[2]',
          holder_index INT PATH '$[4]',
          has_options INT EXISTS PATH '$[5]'
        )) request
        LEFT JOIN `holdfast_lease` key_row ON key_row.lease_key = UNHEX(request.key_hex)
        WHERE key_row.lease_key IS NULL
          AND request.holder_index = 0
          AND request.has_options = 0
          AND v_now_us > (SELECT pruned_token FROM `holdfast_lease_meta`);
        -- The server counts an inserted row once, but an updated row twice.
        SET v_affected_rows = v_affected_rows + 2 /* affected rows per request */ * ROW_COUNT();
      END;
    END IF;

    -- Then the remaining requests.
    IF v_affected_rows < 2 /* affected rows per request */ * p_batch_size THEN
      OPEN v_remaining;
      each_request: LOOP
        FETCH v_remaining INTO v_ordinal, v_key, v_claim, v_ttl_ms, v_poll_ms, v_holder_index, v_has_options;
        IF v_is_at_end THEN
          LEAVE each_request;
        END IF;
        SET v_holder = UNHEX(JSON_UNQUOTE(JSON_EXTRACT(p_holders, CONCAT('$[', v_holder_index, ']'))));
        SET v_replaces = NULL, v_token_floor = 0, v_meta = NULL, v_limit = 1, v_wake = NULL;
        IF v_has_options THEN
          SET v_replaces = UNHEX(JSON_UNQUOTE(JSON_EXTRACT(p_requests, CONCAT('$[', v_ordinal - 1, '][5]'))));
          SET v_token_floor = JSON_EXTRACT(p_requests, CONCAT('$[', v_ordinal - 1, '][6]'));
          SET v_meta = UNHEX(JSON_UNQUOTE(JSON_EXTRACT(p_requests, CONCAT('$[', v_ordinal - 1, '][7]'))));
          SET v_limit = COALESCE(JSON_UNQUOTE(JSON_EXTRACT(p_requests, CONCAT('$[', v_ordinal - 1, '][8]'))), 1);
        END IF;
        CALL `holdfast_lease_v2_acquire_one`(
          v_key, v_claim, v_holder, v_ttl_ms, v_poll_ms,
          NULLIF(v_replaces, ''), v_token_floor, NULLIF(v_meta, ''), v_limit,
          v_code, v_token, v_remaining_us, v_held_by, v_replaced, v_wake
        );
        SET v_answers = CONCAT(
          v_answers,
          v_ordinal, ',',
          v_code, ',',
          COALESCE(v_token, 0), ',',
          COALESCE(v_remaining_us, 0), ',',
          COALESCE(v_replaced, -1 /* replaces nothing */), ',',
          COALESCE(HEX(v_held_by), ''), ',',
          COALESCE(HEX(v_wake), ''), ';'
        );
      END LOOP;
      CLOSE v_remaining;
    END IF;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
    SELECT CAST(v_now_us AS CHAR) AS at_us, v_answers AS answers;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_renew`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_renew`(
  IN p_requests LONGTEXT CHARACTER SET ascii, IN p_batch_size INT
) SQL SECURITY INVOKER
BEGIN
  -- renew of protocol.ts, for a batch. Each lease that was not renewed has an entry in answers.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_now_us BIGINT;
    DECLARE v_affected_rows, v_is_at_end INT DEFAULT 0;
    DECLARE v_answers LONGTEXT CHARACTER SET ascii DEFAULT '';
    -- One remaining request, and its answer.
    DECLARE v_ordinal, v_code INT DEFAULT 0;
    DECLARE v_key VARBINARY(512);
    DECLARE v_claim VARBINARY(255);
    DECLARE v_ttl_ms BIGINT;
    DECLARE v_is_last INT;
    -- The requests that the bulk statement has not renewed.
    DECLARE v_remaining CURSOR FOR
      SELECT request.ordinal, UNHEX(request.key_hex), UNHEX(request.claim_hex), request.ttl_ms, request.is_last
      FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
        ordinal FOR ORDINALITY,
        key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
        claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]',
        ttl_ms BIGINT PATH '$[2]',
        is_last INT EXISTS PATH '$[3]'
      )) request
      WHERE v_now_us = 0 OR NOT EXISTS (
        SELECT 1 FROM `holdfast_lease` key_row
        WHERE key_row.lease_key = UNHEX(request.key_hex)
          AND key_row.claim = UNHEX(request.claim_hex)
          AND key_row.revoked = 0
          AND key_row.expires_us >= v_now_us + request.ttl_ms * 1000
      )
      ORDER BY request.ordinal;
    DECLARE CONTINUE HANDLER FOR NOT FOUND SET v_is_at_end = 1;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;
    -- The server would let an administrator write to a read-only old primary.
    IF NOT (CAST(@@GLOBAL.read_only AS CHAR) IN ('0', 'OFF')) THEN
      SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1290, MESSAGE_TEXT = 'the server is read-only';
    END IF;

    -- The bulk statement reads the clock before it locks the rows, and a lease could expire in between. So it skips
    -- the leases that expire within the slack, and is undone if it takes longer.
    -- Afterwards v_now_us is the time that the statement used, or 0 if it did not run or was undone for taking too long.
    SET v_now_us = 0;
    IF p_batch_size > 1 THEN
      SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
      BEGIN
        DECLARE EXIT HANDLER FOR 1205 /* lock timeout */ BEGIN
          IF @@innodb_rollback_on_timeout THEN
            RESIGNAL;
          END IF;
        END;
        INSERT INTO `holdfast_lease` (lease_key, expires_us, ttl_ms)
        SELECT key_row.lease_key, GREATEST(key_row.expires_us, v_now_us + request.ttl_ms * 1000), request.ttl_ms
        FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
          key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
          claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]',
          ttl_ms BIGINT PATH '$[2]'
        )) request
        STRAIGHT_JOIN `holdfast_lease` key_row FORCE INDEX (PRIMARY) ON key_row.lease_key = UNHEX(request.key_hex)
        WHERE key_row.claim = UNHEX(request.claim_hex)
          AND key_row.expires_us > v_now_us + 250000 /* slack */
          AND key_row.revoked = 0
        FOR UPDATE /*!80000 OF key_row */ SKIP LOCKED
        ON DUPLICATE KEY UPDATE expires_us = VALUES(expires_us), ttl_ms = VALUES(ttl_ms);
        SET v_affected_rows = ROW_COUNT();
      END;
      IF TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6)) > v_now_us + 250000 /* slack */ THEN
        ROLLBACK AND NO CHAIN NO RELEASE;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
        START TRANSACTION;
        SET v_now_us = 0, v_affected_rows = 0;
      END IF;
    END IF;

    IF v_affected_rows < 2 /* affected rows per request */ * p_batch_size THEN
      OPEN v_remaining;
      each_request: LOOP
        FETCH v_remaining INTO v_ordinal, v_key, v_claim, v_ttl_ms, v_is_last;
        IF v_is_at_end THEN
          LEAVE each_request;
        END IF;
        CALL `holdfast_lease_v2_renew_one`(v_key, v_claim, v_ttl_ms, v_is_last, v_code);
        IF v_code <> 1 /* ok */ THEN
          SET v_answers = CONCAT(v_answers, v_ordinal, ',', v_code, ';');
        END IF;
      END LOOP;
      CLOSE v_remaining;
    END IF;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
    SELECT v_answers AS answers;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_release`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_release`(
  IN p_requests LONGTEXT CHARACTER SET ascii, IN p_batch_size INT
) SQL SECURITY INVOKER
BEGIN
  -- release of protocol.ts, for a batch. Each request that release_one has decided has an entry in answers.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_now_us BIGINT;
    DECLARE v_affected_rows, v_is_at_end INT DEFAULT 0;
    DECLARE v_answers LONGTEXT CHARACTER SET ascii DEFAULT '';
    -- One remaining request, and its answer.
    DECLARE v_ordinal, v_code INT DEFAULT 0;
    DECLARE v_key VARBINARY(512);
    DECLARE v_claim VARBINARY(255);
    DECLARE v_wake VARBINARY(255);
    -- The requests that the bulk statement has not released.
    DECLARE v_remaining CURSOR FOR
      SELECT request.ordinal, UNHEX(request.key_hex), UNHEX(request.claim_hex)
      FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
        ordinal FOR ORDINALITY,
        key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
        claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]'
      )) request
      WHERE v_now_us = 0 OR NOT EXISTS (
        SELECT 1 FROM `holdfast_lease` key_row
        WHERE key_row.lease_key = UNHEX(request.key_hex)
          AND key_row.claim = ''
          AND key_row.last_ended = UNHEX(request.claim_hex)
          AND key_row.expires_us = v_now_us
      )
      ORDER BY request.ordinal;
    DECLARE CONTINUE HANDLER FOR NOT FOUND SET v_is_at_end = 1;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    -- The bulk statement reads the clock before it locks the rows, and a lease could expire in between. So it skips
    -- the leases that expire within the slack, and is undone if it takes longer.
    -- Afterwards v_now_us is the time that the statement used, or 0 if it did not run or was undone for taking too long.
    SET v_now_us = 0;
    IF p_batch_size > 1 THEN
      SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
      BEGIN
        DECLARE EXIT HANDLER FOR 1205 /* lock timeout */ BEGIN
          IF @@innodb_rollback_on_timeout THEN
            RESIGNAL;
          END IF;
        END;
        INSERT INTO `holdfast_lease` (lease_key, expires_us)
        SELECT key_row.lease_key, v_now_us
        FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
          key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
          claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]'
        )) request
        STRAIGHT_JOIN `holdfast_lease` key_row FORCE INDEX (PRIMARY) ON key_row.lease_key = UNHEX(request.key_hex)
        WHERE key_row.claim = UNHEX(request.claim_hex)
          AND key_row.expires_us > v_now_us + 250000 /* slack */
          AND key_row.more = 0
        FOR UPDATE /*!80000 OF key_row */ SKIP LOCKED
        ON DUPLICATE KEY UPDATE
          last_ended = `holdfast_lease`.claim,
          claim = '',
          revoked = 0,
          expires_us = VALUES(expires_us);
        SET v_affected_rows = ROW_COUNT();
      END;
      IF TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6)) > v_now_us + 250000 /* slack */ THEN
        ROLLBACK AND NO CHAIN NO RELEASE;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
        START TRANSACTION;
        SET v_now_us = 0, v_affected_rows = 0;
      END IF;
    END IF;

    IF v_affected_rows < 2 /* affected rows per request */ * p_batch_size THEN
      OPEN v_remaining;
      each_request: LOOP
        FETCH v_remaining INTO v_ordinal, v_key, v_claim;
        IF v_is_at_end THEN
          LEAVE each_request;
        END IF;
        SET v_wake = NULL;
        CALL `holdfast_lease_v2_release_one`(v_key, v_claim, v_code, v_wake);
        SET v_answers = CONCAT(v_answers, v_ordinal, ',', v_code, ',', COALESCE(HEX(v_wake), '-'), ';');
      END LOOP;
      CLOSE v_remaining;
    END IF;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
    SELECT v_answers AS answers;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_withdraw`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_withdraw`(
  IN p_key VARBINARY(512), IN p_claim VARBINARY(255), IN p_ended_retention_ms BIGINT
) SQL SECURITY INVOKER
BEGIN
  -- withdraw of protocol.ts: ends a claim, whether it holds the key, is queued, or has not arrived yet.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_code INT;
    DECLARE v_wake VARBINARY(255);
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    CALL `holdfast_lease_v2_forget_one`(p_key, p_claim, p_ended_retention_ms, 0 /* withdrawn */, v_code, v_wake);

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
    SELECT CONCAT(v_code, ',', COALESCE(HEX(v_wake), '-')) AS answers;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_revoke`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_revoke`(
  IN p_key VARBINARY(512), IN p_force INT, IN p_ended_retention_ms BIGINT
) SQL SECURITY INVOKER
BEGIN
  -- revoke of protocol.ts. With p_force, the key is free immediately. Without, its holders cannot renew their leases.
  -- Returns two result sets: the record from before the revocation, and the answer.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_now_us, v_token, v_expires_us BIGINT;
    DECLARE v_claim, v_wake VARBINARY(255);
    DECLARE v_code INT DEFAULT 0 /* not held */;
    DECLARE v_is_locked INT DEFAULT 0;
    DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    SELECT token, claim, expires_us INTO v_token, v_claim, v_expires_us
    FROM `holdfast_lease` WHERE lease_key = p_key FOR UPDATE SKIP LOCKED;
    SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
    -- A key has one row for each waiter (at least one row), and a shared key also has one for each holder.
    -- Numbers are sent as text, so that no client rounds them.
    SELECT
      CAST(v_now_us AS CHAR) AS at_us,
      key_row.lease_key AS lease_key,
      CAST(key_row.token AS CHAR) AS token,
      key_row.claim AS claim,
      key_row.holder AS holder,
      CAST(key_row.ttl_ms AS CHAR) AS ttl_ms,
      CAST(key_row.granted_us AS CHAR) AS granted_us,
      CAST(key_row.expires_us AS CHAR) AS expires_us,
      key_row.revoked AS revoked,
      CAST(key_row.changes AS CHAR) AS changes,
      key_row.meta AS meta,
      waiter.holder AS waiter,
      CAST(waiter.since_us AS CHAR) AS since_us,
      shared.claim AS s_claim,
      shared.holder AS s_holder,
      CAST(shared.token AS CHAR) AS s_token,
      shared.max_holders AS s_limit,
      shared.meta AS s_meta,
      CAST(shared.granted_us AS CHAR) AS s_granted_us,
      CAST(shared.expires_us AS CHAR) AS s_expires_us,
      shared.revoked AS s_revoked
    FROM `holdfast_lease` key_row
    JOIN (SELECT 0 AS is_for_holders UNION ALL SELECT 1) part
      ON part.is_for_holders = 0 OR key_row.claim = '(shared)'
    LEFT JOIN `holdfast_lease_waiter` waiter
      ON part.is_for_holders = 0 AND waiter.lease_key = key_row.lease_key AND waiter.fresh_us > v_now_us
    LEFT JOIN `holdfast_lease_holder` shared
      ON part.is_for_holders = 1 AND shared.lease_key = key_row.lease_key AND shared.expires_us > v_now_us
    WHERE key_row.lease_key = p_key
    ORDER BY key_row.lease_key, waiter.place, shared.token;

    IF v_token IS NULL THEN
      -- If the row exists, it was skipped because another transaction has locked it.
      SELECT COUNT(*) INTO v_is_locked FROM `holdfast_lease` WHERE lease_key = p_key;
      SET v_code = IF(v_is_locked, -7 /* locked */, 0 /* not held */);
    ELSEIF v_claim <> '' AND v_now_us < v_expires_us THEN
      SET v_code = 1 /* ok */;
      IF p_force AND v_claim = '(shared)' THEN
        -- Go through the holders in the order of their tokens.
        SET v_token = 0;
        REPEAT
          SET v_claim = NULL;
          SELECT claim, token INTO v_claim, v_token FROM `holdfast_lease_holder`
          WHERE lease_key = p_key AND v_now_us < expires_us AND token > v_token ORDER BY token LIMIT 1;
          IF v_claim IS NOT NULL THEN
            CALL `holdfast_lease_v2_forget_one`(p_key, v_claim, p_ended_retention_ms, 1 /* revoked */, v_code, v_wake);
          END IF;
        UNTIL v_claim IS NULL OR v_code <> 1 /* ok */ END REPEAT;
      ELSEIF p_force THEN
        CALL `holdfast_lease_v2_forget_one`(p_key, v_claim, p_ended_retention_ms, 1 /* revoked */, v_code, v_wake);
      ELSE
        UPDATE `holdfast_lease` SET revoked = 1 WHERE lease_key = p_key;
      END IF;
    END IF;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
    SELECT CONCAT(v_code, ',', COALESCE(HEX(v_wake), '-')) AS answers;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_inspect`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_inspect`(IN p_key VARBINARY(512)) SQL SECURITY INVOKER
BEGIN
  -- record of protocol.ts, for one key.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_now_us BIGINT;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
    -- A key has one row for each waiter (at least one row), and a shared key also has one for each holder.
    -- Numbers are sent as text, so that no client rounds them.
    SELECT
      CAST(v_now_us AS CHAR) AS at_us,
      key_row.lease_key AS lease_key,
      CAST(key_row.token AS CHAR) AS token,
      key_row.claim AS claim,
      key_row.holder AS holder,
      CAST(key_row.ttl_ms AS CHAR) AS ttl_ms,
      CAST(key_row.granted_us AS CHAR) AS granted_us,
      CAST(key_row.expires_us AS CHAR) AS expires_us,
      key_row.revoked AS revoked,
      CAST(key_row.changes AS CHAR) AS changes,
      key_row.meta AS meta,
      waiter.holder AS waiter,
      CAST(waiter.since_us AS CHAR) AS since_us,
      shared.claim AS s_claim,
      shared.holder AS s_holder,
      CAST(shared.token AS CHAR) AS s_token,
      shared.max_holders AS s_limit,
      shared.meta AS s_meta,
      CAST(shared.granted_us AS CHAR) AS s_granted_us,
      CAST(shared.expires_us AS CHAR) AS s_expires_us,
      shared.revoked AS s_revoked
    FROM `holdfast_lease` key_row
    JOIN (SELECT 0 AS is_for_holders UNION ALL SELECT 1) part
      ON part.is_for_holders = 0 OR key_row.claim = '(shared)'
    LEFT JOIN `holdfast_lease_waiter` waiter
      ON part.is_for_holders = 0 AND waiter.lease_key = key_row.lease_key AND waiter.fresh_us > v_now_us
    LEFT JOIN `holdfast_lease_holder` shared
      ON part.is_for_holders = 1 AND shared.lease_key = key_row.lease_key AND shared.expires_us > v_now_us
    WHERE key_row.lease_key = p_key
    ORDER BY key_row.lease_key, waiter.place, shared.token;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_list`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_list`(
  IN p_after_key VARBINARY(512), IN p_prefix VARBINARY(512), IN p_includes_free INT, IN p_page_size INT
) SQL SECURITY INVOKER
BEGIN
  -- record of protocol.ts, for one page of keys, in the order of their bytes.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_now_us BIGINT;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
    -- A key has one row for each waiter (at least one row), and a shared key also has one for each holder.
    -- Numbers are sent as text, so that no client rounds them.
    SELECT
      CAST(v_now_us AS CHAR) AS at_us,
      key_row.lease_key AS lease_key,
      CAST(key_row.token AS CHAR) AS token,
      key_row.claim AS claim,
      key_row.holder AS holder,
      CAST(key_row.ttl_ms AS CHAR) AS ttl_ms,
      CAST(key_row.granted_us AS CHAR) AS granted_us,
      CAST(key_row.expires_us AS CHAR) AS expires_us,
      key_row.revoked AS revoked,
      CAST(key_row.changes AS CHAR) AS changes,
      key_row.meta AS meta,
      waiter.holder AS waiter,
      CAST(waiter.since_us AS CHAR) AS since_us,
      shared.claim AS s_claim,
      shared.holder AS s_holder,
      CAST(shared.token AS CHAR) AS s_token,
      shared.max_holders AS s_limit,
      shared.meta AS s_meta,
      CAST(shared.granted_us AS CHAR) AS s_granted_us,
      CAST(shared.expires_us AS CHAR) AS s_expires_us,
      shared.revoked AS s_revoked
    FROM (
      SELECT * FROM `holdfast_lease`
      WHERE lease_key > p_after_key
        -- UTF-8 has no byte FF, so this range is exactly the prefix.
        AND lease_key >= p_prefix AND lease_key < CONCAT(p_prefix, X'FF')
        AND (p_includes_free OR more OR (claim <> '' AND expires_us > v_now_us))
      ORDER BY lease_key LIMIT p_page_size
    ) key_row
    JOIN (SELECT 0 AS is_for_holders UNION ALL SELECT 1) part
      ON part.is_for_holders = 0 OR key_row.claim = '(shared)'
    LEFT JOIN `holdfast_lease_waiter` waiter
      ON part.is_for_holders = 0 AND waiter.lease_key = key_row.lease_key AND waiter.fresh_us > v_now_us
    LEFT JOIN `holdfast_lease_holder` shared
      ON part.is_for_holders = 1 AND shared.lease_key = key_row.lease_key AND shared.expires_us > v_now_us
    WHERE TRUE
    ORDER BY key_row.lease_key, waiter.place, shared.token;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_look`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_look`(IN p_requests LONGTEXT CHARACTER SET ascii) SQL SECURITY INVOKER
BEGIN
  -- mayBeFree of protocol.ts, for a batch. Returns the ordinals of the claims whose acquire could succeed.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_now_us BIGINT;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
    SELECT request.ordinal AS place
    FROM JSON_TABLE(p_requests, '$[*]' COLUMNS (
      ordinal FOR ORDINALITY,
      key_hex VARCHAR(1024) CHARACTER SET ascii PATH '$[0]',
      claim_hex VARCHAR(510) CHARACTER SET ascii PATH '$[1]'
    )) request
    LEFT JOIN `holdfast_lease` key_row ON key_row.lease_key = UNHEX(request.key_hex)
    WHERE CASE
      -- The key has no row.
      WHEN key_row.lease_key IS NULL THEN 1
      -- It has an exclusive holder.
      WHEN key_row.claim NOT IN ('', '(shared)') AND v_now_us < key_row.expires_us THEN 0
      -- It is free, and no reservation is running.
      WHEN (key_row.claim = '' OR key_row.expires_us <= v_now_us)
        AND (key_row.more = 0 OR v_now_us >= key_row.reserved_us) THEN 1
      ELSE (
        -- hasRoom: the number of holders
        SELECT COUNT(*)
        FROM `holdfast_lease_holder` shared
        WHERE key_row.claim = '(shared)' AND shared.lease_key = key_row.lease_key AND v_now_us < shared.expires_us
      ) + (
        -- plus the number of waiters ahead of the claim
        SELECT COUNT(*)
        FROM `holdfast_lease_waiter` waiter
        LEFT JOIN `holdfast_lease_waiter_limit` limits
          ON limits.lease_key = waiter.lease_key AND limits.claim = waiter.claim AND limits.fresh_us = waiter.fresh_us
        WHERE waiter.lease_key = key_row.lease_key AND waiter.fresh_us > v_now_us AND waiter.place < (
          SELECT COALESCE(MIN(own.place), ~0 /* behind all waiters */)
          FROM `holdfast_lease_waiter` own WHERE own.lease_key = key_row.lease_key AND own.claim = UNHEX(request.claim_hex)
        )
      ) < LEAST(
        -- must be below the limit of the claim,
        (
          -- (taken as the highest if the claim is not queued, since a needless wake-up is harmless)
          SELECT COALESCE(MIN(COALESCE(limits.max_holders, 1)), 1000 /* highest limit */)
          FROM `holdfast_lease_waiter` waiter
          LEFT JOIN `holdfast_lease_waiter_limit` limits
            ON limits.lease_key = waiter.lease_key AND limits.claim = waiter.claim AND limits.fresh_us = waiter.fresh_us
          WHERE waiter.lease_key = key_row.lease_key AND waiter.claim = UNHEX(request.claim_hex)
        ),
        (
          -- the limit of each holder,
          SELECT COALESCE(MIN(shared.max_holders), 1000 /* highest limit */)
          FROM `holdfast_lease_holder` shared
          WHERE key_row.claim = '(shared)' AND shared.lease_key = key_row.lease_key AND v_now_us < shared.expires_us
        ),
        (
          -- and the limit of each waiter ahead.
          SELECT COALESCE(MIN(COALESCE(limits.max_holders, 1)), 1000 /* highest limit */)
          FROM `holdfast_lease_waiter` waiter
          LEFT JOIN `holdfast_lease_waiter_limit` limits
            ON limits.lease_key = waiter.lease_key AND limits.claim = waiter.claim AND limits.fresh_us = waiter.fresh_us
          WHERE waiter.lease_key = key_row.lease_key AND waiter.fresh_us > v_now_us AND waiter.place < (
            SELECT COALESCE(MIN(own.place), ~0 /* behind all waiters */)
            FROM `holdfast_lease_waiter` own WHERE own.lease_key = key_row.lease_key AND own.claim = UNHEX(request.claim_hex)
          )
        )
      )
    END;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_prune`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_prune`(
  IN p_after_key VARBINARY(512), IN p_page_size INT, IN p_older_than_ms BIGINT
) SQL SECURITY INVOKER
BEGIN
  -- Deletes the keys of one page that have been free for p_older_than_ms, and meet isForgettable of protocol.ts.
  -- A token ahead of the clock stays. As pruned_token, it would raise the tokens of all new keys.
  -- Returns the number of deleted keys, and the last key of the page, which is NULL on the last page.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_now_us, v_token, v_highest_token BIGINT DEFAULT 0;
    DECLARE v_key, v_last_key VARBINARY(512);
    DECLARE v_is_at_end, v_deleted_keys INT DEFAULT 0;
    DECLARE v_old_keys CURSOR FOR
      SELECT lease_key FROM `holdfast_lease`
      WHERE lease_key > p_after_key
        AND (v_last_key IS NULL OR lease_key <= v_last_key)
        AND (claim = '' OR expires_us <= v_now_us)
        AND expires_us <= v_now_us - p_older_than_ms * 1000
        AND token <= v_now_us
      ORDER BY lease_key;
    -- A SELECT INTO without a row also runs this handler, so the flag is reset before each FETCH.
    DECLARE CONTINUE HANDLER FOR NOT FOUND SET v_is_at_end = 1;
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    SET v_now_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6));
    SELECT lease_key INTO v_last_key FROM `holdfast_lease`
    WHERE lease_key > p_after_key ORDER BY lease_key LIMIT p_page_size, 1;

    SET v_is_at_end = 0;
    OPEN v_old_keys;
    each_key: LOOP
      FETCH v_old_keys INTO v_key;
      IF v_is_at_end THEN
        LEAVE each_key;
      END IF;
      -- The cursor has locked nothing, so check the key again while locking it.
      SET v_token = NULL;
      SELECT token INTO v_token FROM `holdfast_lease`
      WHERE lease_key = v_key
        AND (claim = '' OR expires_us <= v_now_us)
        AND expires_us <= v_now_us - p_older_than_ms * 1000
        AND token <= v_now_us
        AND NOT EXISTS (SELECT 1 FROM `holdfast_lease_waiter` WHERE lease_key = v_key AND fresh_us > v_now_us)
        AND NOT EXISTS (SELECT 1 FROM `holdfast_lease_ended` WHERE lease_key = v_key AND until_us > v_now_us)
      FOR UPDATE SKIP LOCKED;
      IF v_token IS NOT NULL THEN
        DELETE FROM `holdfast_lease_waiter` WHERE lease_key = v_key;
        DELETE FROM `holdfast_lease_waiter_limit` WHERE lease_key = v_key;
        DELETE FROM `holdfast_lease_holder` WHERE lease_key = v_key;
        DELETE FROM `holdfast_lease_ended` WHERE lease_key = v_key;
        DELETE FROM `holdfast_lease` WHERE lease_key = v_key;
        SET v_deleted_keys = v_deleted_keys + 1, v_highest_token = GREATEST(v_highest_token, v_token);
      END IF;
      SET v_is_at_end = 0;
    END LOOP;
    CLOSE v_old_keys;

    -- The next tokens of the deleted keys must be higher, even if the clock is set back.
    IF v_deleted_keys > 0 THEN
      UPDATE `holdfast_lease_meta` SET pruned_token = GREATEST(pruned_token, v_highest_token) WHERE id = 1;
    END IF;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
    SELECT v_deleted_keys AS forgotten, v_last_key AS last_key;
  END;
END//
DELIMITER ;

DROP PROCEDURE IF EXISTS `holdfast_lease_v2_name`;
DELIMITER //
CREATE PROCEDURE `holdfast_lease_v2_name`() SQL SECURITY INVOKER
BEGIN
  -- Returns the UUID that the tables got at their creation.
  DECLARE v_session_lock_wait INT DEFAULT @@SESSION.innodb_lock_wait_timeout;
  SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  BEGIN
    DECLARE v_name CHAR(36);
    DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN
      ROLLBACK AND NO CHAIN NO RELEASE;
      SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
      RESIGNAL;
    END;
    START TRANSACTION;
    SET SESSION innodb_lock_wait_timeout = 1;

    SELECT name INTO v_name FROM `holdfast_lease_meta`;

    COMMIT AND NO CHAIN NO RELEASE;
    SET SESSION innodb_lock_wait_timeout = v_session_lock_wait;
    SELECT v_name AS name;
  END;
END//
DELIMITER ;

UPDATE `holdfast_lease_meta` SET version = 2 WHERE id = 1 AND version < 2;

COMMIT;
