-- Reports whether the idempotency keys have been restored from the archive on this server (see
-- once.lua).
--
-- KEYS: once:restored
-- Reply: 1 if it has them
return restore_state(KEYS[1], server_id(''), 0) and 1 or 0
