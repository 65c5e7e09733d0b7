-- Says whether Redis has the idempotency keys that a process with the archive restores.
--
-- KEYS: once:restored
-- Reply: 1 if it has them
return restore_state(KEYS[1], server_id(''), 0) and 1 or 0
