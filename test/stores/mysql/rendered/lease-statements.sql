-- acquire
CALL `holdfast_lease_v2_acquire`(?, ?, ?);

-- renew
CALL `holdfast_lease_v2_renew`(?, ?);

-- final renewal
UPDATE `holdfast_lease` SET expires_us = TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6)) + ? * 1000, ttl_ms = ?
      WHERE lease_key = ? AND claim = ? AND expires_us > TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6)) AND revoked = 0 AND CAST(@@GLOBAL.read_only AS CHAR) IN ('0', 'OFF');

-- release
CALL `holdfast_lease_v2_release`(?, ?);

-- withdraw
CALL `holdfast_lease_v2_withdraw`(?, ?, ?);

-- revoke
CALL `holdfast_lease_v2_revoke`(?, ?, ?);

-- inspect
CALL `holdfast_lease_v2_inspect`(?);

-- list
CALL `holdfast_lease_v2_list`(?, ?, ?, ?);

-- prune
SELECT w.holder FROM `holdfast_lease_meta` LEFT JOIN `holdfast_lease_waiter` w ON w.lease_key = '' LEFT JOIN `holdfast_lease_ended` ON FALSE LEFT JOIN `holdfast_lease_holder` ON FALSE LEFT JOIN `holdfast_lease_waiter_limit` ON FALSE WHERE ? IS NOT NULL;
