-- The cluster's restore epoch when it last took the device's token. NULL until the account's
-- present cluster has taken it.
ALTER TABLE devices ADD COLUMN sent_epoch BIGINT;
UPDATE devices SET sent_epoch = (
    SELECT c.epoch FROM accounts a JOIN clusters c ON c.id = a.cluster_id
    WHERE a.customer_id = devices.customer_id
) WHERE sent_hash IS NOT NULL;
