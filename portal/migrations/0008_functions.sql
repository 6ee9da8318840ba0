-- The WebAssembly module of a product.
CREATE TABLE modules (
    id BIGSERIAL PRIMARY KEY,
    -- As clusters spell it.
    product TEXT NOT NULL UNIQUE,
    -- In base64.
    content TEXT NOT NULL,
    sha256 TEXT NOT NULL,
    functions_json TEXT NOT NULL,
    uploaded_at TEXT NOT NULL,
    -- Authenticates the challenges for this product's calls.
    secret TEXT NOT NULL
);

-- Challenges that were answered, kept for a while after they expire.
CREATE TABLE used_challenges (
    id BIGSERIAL PRIMARY KEY,
    challenge TEXT NOT NULL UNIQUE,
    ends_ms BIGINT NOT NULL
);
CREATE INDEX used_challenges_by_end ON used_challenges (ends_ms);
