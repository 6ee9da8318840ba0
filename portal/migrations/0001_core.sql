-- Written for PostgreSQL; db.rs translates BIGSERIAL for SQLite.
-- Days (*_on) are 2027-01-31 and times (*_at) are 2027-01-31T18:00:00Z, both in UTC.

CREATE TABLE product_groups (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL UNIQUE
);

CREATE TABLE products (
    id BIGSERIAL PRIMARY KEY,
    product_group_id BIGINT NOT NULL REFERENCES product_groups,
    item TEXT NOT NULL UNIQUE,
    name TEXT NOT NULL,
    code BIGINT NOT NULL,
    defaults_json TEXT NOT NULL,
    allowed_json TEXT NOT NULL,
    royalty BIGINT,
    currency TEXT,
    archived_flag BIGINT NOT NULL
);

CREATE TABLE resellers (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL UNIQUE
);

CREATE TABLE customers (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL,
    reference TEXT,
    reseller_id BIGINT REFERENCES resellers
);
CREATE INDEX customers_by_reference ON customers (reference, id);
CREATE INDEX customers_by_reseller ON customers (reseller_id, id);

CREATE TABLE users (
    id BIGSERIAL PRIMARY KEY,
    email TEXT NOT NULL UNIQUE,
    name TEXT NOT NULL,
    role TEXT NOT NULL,
    customer_id BIGINT REFERENCES customers,
    reseller_id BIGINT REFERENCES resellers,
    may_create_json TEXT NOT NULL,
    may_cancel_json TEXT NOT NULL,
    may_revoke_json TEXT NOT NULL,
    disabled_flag BIGINT NOT NULL,
    password_hash TEXT,
    invitation_hash TEXT UNIQUE,
    invitation_expires_at TEXT
);
CREATE INDEX users_by_customer ON users (customer_id, id);

CREATE TABLE customer_groups (
    id BIGSERIAL PRIMARY KEY,
    customer_id BIGINT NOT NULL REFERENCES customers,
    name TEXT NOT NULL,
    UNIQUE (customer_id, name)
);

CREATE TABLE members (
    id BIGSERIAL PRIMARY KEY,
    group_id BIGINT NOT NULL REFERENCES customer_groups ON DELETE CASCADE,
    user_id BIGINT NOT NULL REFERENCES users,
    admin_flag BIGINT NOT NULL,
    UNIQUE (user_id, group_id)
);
CREATE INDEX members_by_group ON members (group_id, id);

CREATE TABLE tickets (
    id BIGSERIAL PRIMARY KEY,
    code TEXT NOT NULL UNIQUE,
    product_id BIGINT NOT NULL REFERENCES products,
    customer_id BIGINT NOT NULL REFERENCES customers,
    -- Always the customer's reseller; copied so that an index serves a reseller's list.
    reseller_id BIGINT REFERENCES resellers,
    user_id BIGINT REFERENCES users,
    group_id BIGINT REFERENCES customer_groups,
    admins_only_flag BIGINT NOT NULL,
    reference TEXT,
    terms_json TEXT NOT NULL,
    status TEXT NOT NULL DEFAULT 'active',
    delivery TEXT NOT NULL DEFAULT 'open',
    cluster TEXT,
    created_at TEXT NOT NULL,
    starts_on TEXT NOT NULL,
    ends_on TEXT,
    cancel_by TEXT,
    canceled_on TEXT,
    revoked_on TEXT,
    -- The day on which it renews or expires.
    due_on TEXT
);
CREATE INDEX tickets_by_product ON tickets (product_id, id);
CREATE INDEX tickets_by_customer ON tickets (customer_id, id);
CREATE INDEX tickets_by_reseller ON tickets (reseller_id, id);
CREATE INDEX tickets_by_group ON tickets (group_id, id);
CREATE INDEX tickets_by_reference ON tickets (reference, id);
CREATE INDEX tickets_by_status ON tickets (status, id);
CREATE INDEX tickets_by_cluster ON tickets (cluster);
CREATE INDEX tickets_by_due_day ON tickets (due_on);

-- The periods of subscriptions, with the reseller and seats at the time, for billing.
CREATE TABLE periods (
    id BIGSERIAL PRIMARY KEY,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    reseller_id BIGINT REFERENCES resellers,
    seats BIGINT,
    starts_on TEXT NOT NULL,
    ends_on TEXT NOT NULL,
    -- NULL for the first period.
    renewed_on TEXT,
    UNIQUE (ticket_id, starts_on)
);
CREATE INDEX periods_by_renewal ON periods (renewed_on, id);

CREATE TABLE api_keys (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL,
    user_id BIGINT NOT NULL REFERENCES users,
    scopes_json TEXT NOT NULL,
    secret_hash TEXT NOT NULL UNIQUE,
    created_at TEXT NOT NULL
);

CREATE TABLE idempotency_keys (
    id BIGSERIAL PRIMARY KEY,
    user_id BIGINT NOT NULL REFERENCES users,
    name TEXT NOT NULL,
    request_hash TEXT NOT NULL,
    -- NULL if the reply held a secret.
    reply TEXT,
    created_on TEXT NOT NULL,
    UNIQUE (user_id, name)
);
CREATE INDEX idempotency_keys_by_age ON idempotency_keys (created_on);

CREATE TABLE audit_log (
    id BIGSERIAL PRIMARY KEY,
    created_at TEXT NOT NULL,
    actor TEXT NOT NULL,
    action TEXT NOT NULL,
    subject TEXT NOT NULL,
    detail_json TEXT NOT NULL
);
CREATE INDEX audit_log_by_subject ON audit_log (subject, id);
