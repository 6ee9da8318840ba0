CREATE TABLE webhooks (
    id BIGSERIAL PRIMARY KEY,
    url TEXT NOT NULL UNIQUE,
    disabled_flag BIGINT NOT NULL,
    secret TEXT NOT NULL,
    -- After a rotation, the previous secret also signs until this time.
    old_secret TEXT,
    old_secret_ends_at TEXT
);

-- The outbox: webhook events and mail, stored in the transaction of their cause.
CREATE TABLE messages (
    id BIGSERIAL PRIMARY KEY,
    -- Random, because a restored portal would repeat ids and receivers would drop new events.
    uid TEXT NOT NULL,
    -- NULL for mail.
    webhook_id BIGINT REFERENCES webhooks ON DELETE CASCADE,
    recipient TEXT,
    -- As in the audit log.
    subject TEXT NOT NULL,
    title TEXT NOT NULL,
    content TEXT NOT NULL,
    -- A password link for this user is appended when the mail is sent, so it is never stored.
    user_id BIGINT REFERENCES users,
    link_hours BIGINT,
    -- The customer or reseller whose daily limit of mail it counts toward, such as customer/17.
    sender TEXT,
    created_at TEXT NOT NULL,
    status TEXT NOT NULL,
    attempts BIGINT NOT NULL DEFAULT 0,
    -- The next attempt. NULL unless it is pending.
    due_at TEXT,
    error TEXT
);
CREATE INDEX messages_by_due_time ON messages (webhook_id, due_at, id);
CREATE INDEX messages_by_user ON messages (user_id);
CREATE INDEX messages_by_sender ON messages (sender, created_at);
CREATE INDEX messages_by_age ON messages (created_at);

-- At most one row.
CREATE TABLE branding (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL,
    logo_hash TEXT,
    logo TEXT
);

ALTER TABLE users ADD COLUMN sso_issuer TEXT;
ALTER TABLE users ADD COLUMN sso_subject TEXT;
CREATE UNIQUE INDEX users_by_sso_subject ON users (sso_issuer, sso_subject);

-- The latest expiry notice, as the due_on that it announced and the days ahead: 2027-01-31/30.
ALTER TABLE tickets ADD COLUMN expiry_notice TEXT;
