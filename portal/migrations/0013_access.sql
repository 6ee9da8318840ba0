-- A restore can suspend the keys that may have been deleted after its backup.
ALTER TABLE api_keys ADD COLUMN suspended_flag BIGINT NOT NULL DEFAULT 0;
-- Whether the user's password link also removes the second factor.
ALTER TABLE users ADD COLUMN invitation_recovers_flag BIGINT NOT NULL DEFAULT 0;
