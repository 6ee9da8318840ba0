-- One address can belong to several customers. The unique column gets the customer's id.
ALTER TABLE users RENAME COLUMN email TO login_key;
ALTER TABLE users ADD COLUMN email TEXT NOT NULL DEFAULT '';
UPDATE users SET email = login_key, login_key = login_key || COALESCE(' ' || customer_id, '');
CREATE INDEX users_by_email ON users (email);

-- The customer whose order number `reference` is.
ALTER TABLE tickets ADD COLUMN ordered_by BIGINT REFERENCES customers;
UPDATE tickets SET ordered_by = COALESCE(
    (SELECT customer_id FROM sales WHERE ticket_id = tickets.id ORDER BY id LIMIT 1), customer_id);
-- The seats that stay borrowed from sites that have given up the ticket.
ALTER TABLE tickets ADD COLUMN borrowed_json TEXT NOT NULL DEFAULT '[]';
-- When the next of those borrows, or a hosted trial, ends.
ALTER TABLE tickets ADD COLUMN due_ms BIGINT;
CREATE INDEX tickets_by_due_time ON tickets (due_ms);
-- The time of issue of the newest license from which a restored portal took the ticket's state.
ALTER TABLE tickets ADD COLUMN adopted_ms BIGINT NOT NULL DEFAULT 0;

-- The customer who last activated the ticket here, and when.
ALTER TABLE activations ADD COLUMN owner_id BIGINT REFERENCES customers;
UPDATE activations SET owner_id = customer_id;
ALTER TABLE activations ADD COLUMN opened_ms BIGINT NOT NULL DEFAULT 0;
-- Each copy of a machine that was heard from, and those that run at the same time.
ALTER TABLE activations ADD COLUMN chains_json TEXT NOT NULL DEFAULT '[]';
ALTER TABLE activations ADD COLUMN copies_json TEXT NOT NULL DEFAULT '[]';

-- A firm key under the root that the account's licenses have.
ALTER TABLE accounts ADD COLUMN firm_key_id BIGINT REFERENCES firm_keys;
UPDATE accounts SET firm_key_id = (
    SELECT MAX(r.firm_key_id) FROM activations a JOIN revisions r ON r.activation_id = a.id
    WHERE a.account = accounts.name AND r.confirmed_at IS NOT NULL);

ALTER TABLE sign_in_requests ADD COLUMN machine_json TEXT;
ALTER TABLE devices ADD COLUMN machine_json TEXT;
-- Whether its user has signed in on the same computer since, as after a reinstall.
ALTER TABLE devices ADD COLUMN superseded_flag BIGINT NOT NULL DEFAULT 0;

CREATE INDEX audit_log_by_action ON audit_log (action, created_at);
