-- Files are stored in base64. Columns named *_ms are milliseconds since 1970.

-- The latest row signs. Earlier roots still verify reports.
CREATE TABLE firm_keys (
    id BIGSERIAL PRIMARY KEY,
    root TEXT NOT NULL,
    certificate TEXT NOT NULL,
    -- PKCS #8, encrypted under the vendor's passphrase.
    encrypted_key TEXT NOT NULL
);

CREATE TABLE revisions (
    id BIGSERIAL PRIMARY KEY,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    license TEXT NOT NULL,
    serial BIGINT NOT NULL,
    -- As in a vendor directory's issuance log.
    line_json TEXT NOT NULL,
    revoked_flag BIGINT NOT NULL DEFAULT 0,
    -- These three are NULL for an imported revision.
    firm_key_id BIGINT REFERENCES firm_keys,
    request TEXT,
    package TEXT,
    -- The serial and time of issue of a revision that the site has and a restored portal lacks.
    lost_json TEXT,
    receipt TEXT,
    confirmed_at TEXT
);
CREATE INDEX revisions_by_ticket ON revisions (ticket_id, serial);

-- The signed originals.
CREATE TABLE report_files (
    id BIGSERIAL PRIMARY KEY,
    content TEXT NOT NULL
);

CREATE TABLE reports (
    id BIGSERIAL PRIMARY KEY,
    file_id BIGINT NOT NULL REFERENCES report_files,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    -- The reports of one series should cover time exactly once.
    series TEXT NOT NULL,
    from_ms BIGINT NOT NULL,
    to_ms BIGINT NOT NULL,
    statement_json TEXT NOT NULL,
    -- The number of a production report; NULL for a usage report.
    number BIGINT,
    devices BIGINT NOT NULL DEFAULT 0,
    development_devices BIGINT NOT NULL DEFAULT 0,
    held BIGINT NOT NULL DEFAULT 0,
    leases BIGINT NOT NULL DEFAULT 0,
    peak_seats BIGINT NOT NULL DEFAULT 0,
    seat_seconds BIGINT NOT NULL DEFAULT 0,
    overdraft_seconds BIGINT NOT NULL DEFAULT 0,
    emergency_seconds BIGINT NOT NULL DEFAULT 0,
    units BIGINT NOT NULL DEFAULT 0
);
CREATE INDEX reports_by_series ON reports (series, to_ms);
CREATE INDEX reports_by_ticket ON reports (ticket_id, to_ms);
CREATE INDEX reports_by_end ON reports (to_ms);

-- Gaps and other faults, computed again whenever their series grows.
CREATE TABLE findings (
    id BIGSERIAL PRIMARY KEY,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    series TEXT NOT NULL,
    from_ms BIGINT NOT NULL,
    to_ms BIGINT NOT NULL,
    message TEXT NOT NULL
);
CREATE INDEX findings_by_series ON findings (series);
