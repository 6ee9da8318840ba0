-- Devices that are signed in for hosted seats. A removed one stays, so that its token is revoked.
CREATE TABLE devices (
    id BIGSERIAL PRIMARY KEY,
    -- Names it in the cluster. A restored portal repeats ids, but not these.
    uid TEXT NOT NULL UNIQUE,
    customer_id BIGINT NOT NULL REFERENCES customers,
    -- NULL after the code of a ticket that has no person.
    user_id BIGINT REFERENCES users,
    -- Whether the user approved it in a browser, which gives it all of the user's tickets.
    approved_flag BIGINT NOT NULL,
    -- With device_tickets.added_ms, it orders the devices of a personal license.
    approved_ms BIGINT NOT NULL DEFAULT 0,
    name TEXT NOT NULL,
    address TEXT NOT NULL,
    key_digest TEXT NOT NULL,
    token_digest TEXT NOT NULL UNIQUE,
    -- What the cluster was last told of it.
    sent_hash TEXT,
    signed_in_at TEXT NOT NULL,
    removed_at TEXT
);
CREATE INDEX devices_by_customer ON devices (customer_id, id);
CREATE INDEX devices_by_user ON devices (user_id);
CREATE INDEX devices_by_key ON devices (key_digest);

-- The tickets whose codes a device has shown.
CREATE TABLE device_tickets (
    id BIGSERIAL PRIMARY KEY,
    device_id BIGINT NOT NULL REFERENCES devices,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    added_ms BIGINT NOT NULL,
    UNIQUE (ticket_id, device_id)
);
CREATE INDEX device_tickets_by_device ON device_tickets (device_id);

-- Devices that wait for approval in a browser.
CREATE TABLE sign_in_requests (
    id BIGSERIAL PRIMARY KEY,
    user_code TEXT NOT NULL UNIQUE,
    -- The IPv4 address, or the /64 of the IPv6 address.
    network TEXT NOT NULL,
    name TEXT NOT NULL,
    address TEXT NOT NULL,
    key_digest TEXT NOT NULL,
    token_digest TEXT NOT NULL UNIQUE,
    denied_flag BIGINT NOT NULL,
    expires_at TEXT NOT NULL
);
CREATE INDEX sign_in_requests_by_network ON sign_in_requests (network);
CREATE INDEX sign_in_requests_by_expiry ON sign_in_requests (expires_at);
