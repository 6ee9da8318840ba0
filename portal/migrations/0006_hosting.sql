-- The vendor's own clusters, on which the portal installs hosted tickets.
CREATE TABLE clusters (
    id BIGSERIAL PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    address TEXT NOT NULL,
    operator_address TEXT,
    public_certificate_flag BIGINT NOT NULL,
    accounts_max BIGINT NOT NULL,
    -- The operator certificate and the cluster's CA, in PEM.
    certificate TEXT NOT NULL,
    certificate_ends_at TEXT NOT NULL,
    ca TEXT NOT NULL,
    -- Encrypted under the vendor's passphrase.
    encrypted_key TEXT NOT NULL,
    -- These three come from the cluster: its id, its restore epoch and its license request.
    cluster TEXT UNIQUE,
    epoch BIGINT NOT NULL DEFAULT 0,
    request TEXT,
    -- When the certificate's renewal was last asked for. NULL until the settings have worked.
    refreshed_at TEXT,
    error TEXT,
    warning TEXT,
    -- Usage is stored up to the first time. While the second is later, that step is unfinished.
    usage_until_ms BIGINT NOT NULL DEFAULT 0,
    usage_next_ms BIGINT NOT NULL DEFAULT 0,
    -- An empty file, because each row of `reports` needs one.
    report_file_id BIGINT NOT NULL REFERENCES report_files
);

CREATE TABLE accounts (
    id BIGSERIAL PRIMARY KEY,
    customer_id BIGINT NOT NULL UNIQUE REFERENCES customers,
    -- Random, because a restored portal would repeat ids.
    name TEXT NOT NULL UNIQUE,
    -- NULL until a cluster has room.
    cluster_id BIGINT REFERENCES clusters,
    -- A move: its target, whether the removal has begun, and whether the source is destroyed.
    next_cluster_id BIGINT REFERENCES clusters,
    leaving_flag BIGINT NOT NULL DEFAULT 0,
    cluster_gone_flag BIGINT NOT NULL DEFAULT 0,
    -- Each change raises the first. A sync copies the value that it began with to the second.
    version BIGINT NOT NULL DEFAULT 0,
    synced_version BIGINT NOT NULL DEFAULT 0,
    synced_at TEXT,
    due_ms BIGINT NOT NULL,
    -- Keeps other processes from syncing it at the same time.
    claim TEXT,
    claimed_until_ms BIGINT NOT NULL DEFAULT 0,
    -- Failed attempts since the last success.
    failures BIGINT NOT NULL DEFAULT 0,
    message TEXT
);
CREATE INDEX accounts_by_due_time ON accounts (due_ms);
CREATE INDEX accounts_by_cluster ON accounts (cluster_id, due_ms);
CREATE INDEX accounts_by_next_cluster ON accounts (next_cluster_id);

-- The name of the account, if the portal hosts these licenses.
ALTER TABLE activations ADD COLUMN account TEXT;
CREATE INDEX activations_by_account ON activations (account);
