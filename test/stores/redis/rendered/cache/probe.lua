
-- Succeeds if the server accepts invalidations.
local unusedKey = KEYS[1]
return redis.call('DEL', unusedKey)
