-- Whether the vendor's API keys may sell terms that have no rule.
ALTER TABLE products ADD COLUMN unrestricted_keys_flag BIGINT NOT NULL DEFAULT 0;
