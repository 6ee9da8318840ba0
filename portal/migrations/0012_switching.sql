-- The second factor: its key in hex, the last time step that was used, the wrong codes since,
-- and the hashes of the unused recovery codes.
ALTER TABLE users ADD COLUMN totp_secret TEXT;
ALTER TABLE users ADD COLUMN totp_step BIGINT NOT NULL DEFAULT 0;
ALTER TABLE users ADD COLUMN totp_failures BIGINT NOT NULL DEFAULT 0;
ALTER TABLE users ADD COLUMN recovery_codes_json TEXT NOT NULL DEFAULT '[]';
-- A sign-in that has shown the password and awaits the second factor.
ALTER TABLE users ADD COLUMN challenge_hash TEXT;
ALTER TABLE users ADD COLUMN challenge_expires_at TEXT;
CREATE INDEX users_by_challenge ON users (challenge_hash);

-- At most one row.
CREATE TABLE settings (
    id BIGSERIAL PRIMARY KEY,
    require_second_factor_flag BIGINT NOT NULL
);

-- Named values that only the vendor sees.
ALTER TABLE customers ADD COLUMN metadata_json TEXT NOT NULL DEFAULT '{}';
ALTER TABLE tickets ADD COLUMN metadata_json TEXT NOT NULL DEFAULT '{}';
CREATE INDEX tickets_with_metadata ON tickets (id) WHERE metadata_json <> '{}';

-- The letters and digits of an imported key. It outlasts the code, so that it is imported only once.
ALTER TABLE tickets ADD COLUMN imported_key TEXT;
CREATE UNIQUE INDEX tickets_by_imported_key ON tickets (imported_key);
CREATE INDEX customers_by_name ON customers (name);

ALTER TABLE products ADD COLUMN public_trial_flag BIGINT NOT NULL DEFAULT 0;
ALTER TABLE tickets ADD COLUMN public_trial_flag BIGINT NOT NULL DEFAULT 0;
-- The bought ticket that a public trial's machine activated.
ALTER TABLE tickets ADD COLUMN bought_id BIGINT;
CREATE INDEX public_trials ON tickets (id) WHERE public_trial_flag = 1;

-- Tickets from a vendor directory had this term only in their licenses.
UPDATE tickets SET terms_json = REPLACE(terms_json, '"borrow":', '"borrow_content":true,"borrow":')
WHERE (SELECT line_json FROM revisions WHERE ticket_id = tickets.id ORDER BY id DESC LIMIT 1)
    LIKE '%"borrow_content":true%';
