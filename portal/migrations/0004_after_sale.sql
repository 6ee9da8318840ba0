-- Items that exist keep allowing every term that has no rule.
ALTER TABLE products ADD COLUMN unrestricted_flag BIGINT NOT NULL DEFAULT 1;
ALTER TABLE products ADD COLUMN includes_json TEXT NOT NULL DEFAULT '[]';

-- The further products of a suite, as they were sold.
ALTER TABLE tickets ADD COLUMN includes_json TEXT NOT NULL DEFAULT '[]';
ALTER TABLE tickets ADD COLUMN suspended_on TEXT;
ALTER TABLE tickets ADD COLUMN moves_used BIGINT NOT NULL DEFAULT 0;

-- The reference of the payment that renewed it.
ALTER TABLE periods ADD COLUMN payment TEXT;

-- A cluster, server, machine or drive that has or had a ticket's licenses.
CREATE TABLE activations (
    id BIGSERIAL PRIMARY KEY,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    -- The customer at the time, who stays in the name of the usage series.
    customer_id BIGINT NOT NULL REFERENCES customers,
    -- For a machine, the id of the installation that was last heard from.
    cluster TEXT NOT NULL,
    kind TEXT NOT NULL,
    name TEXT,
    state TEXT NOT NULL,
    delivery TEXT NOT NULL DEFAULT 'issued',
    activated_at TEXT NOT NULL,
    contact_at TEXT,
    ended_at TEXT,
    -- Whether its end uses one of the ticket's moves.
    uses_move_flag BIGINT NOT NULL DEFAULT 0,
    -- The totals that staff recorded as used here, and those used at earlier sites.
    spent_json TEXT NOT NULL DEFAULT '{}',
    spent_before_json TEXT NOT NULL DEFAULT '{}',
    -- The remaining columns are for machines. Lower serials belong to an earlier activation.
    first_serial BIGINT NOT NULL DEFAULT 1,
    machine_json TEXT,
    used_json TEXT NOT NULL DEFAULT '{}',
    -- Whether a later machine has taken over what this one used.
    has_successor_flag BIGINT NOT NULL DEFAULT 0,
    request TEXT
);
-- With the state, so that SQLite prefers it to the next index.
CREATE INDEX activations_by_ticket ON activations (ticket_id, state, contact_at);
CREATE INDEX activations_by_contact ON activations (state, contact_at);

-- The hashes of a machine's fingerprint, to find it again after a reinstall.
CREATE TABLE machine_traits (
    id BIGSERIAL PRIMARY KEY,
    activation_id BIGINT NOT NULL REFERENCES activations,
    hash TEXT NOT NULL
);
CREATE INDEX machine_traits_by_hash ON machine_traits (hash);
CREATE INDEX machine_traits_by_activation ON machine_traits (activation_id);

INSERT INTO activations (ticket_id, customer_id, cluster, kind, state, delivery, activated_at)
SELECT t.id, t.customer_id, t.cluster, 'cluster', 'active', t.delivery,
    COALESCE((SELECT MIN(created_at) FROM audit_log
        WHERE subject = 'ticket/' || t.id AND action = 'ticket.activate'), t.created_at)
FROM tickets t WHERE t.cluster IS NOT NULL ORDER BY t.id;

ALTER TABLE revisions ADD COLUMN activation_id BIGINT REFERENCES activations;
ALTER TABLE revisions ADD COLUMN cluster TEXT;
-- As clusters spell it.
ALTER TABLE revisions ADD COLUMN product TEXT;
-- Whether a machine's installation has given it up, or a move has paid for its loss.
ALTER TABLE revisions ADD COLUMN settled_flag BIGINT NOT NULL DEFAULT 0;
UPDATE revisions
SET activation_id = a.id, cluster = a.cluster, product = LOWER(REPLACE(p.name, '*', '.'))
FROM activations a JOIN tickets t ON t.id = a.ticket_id JOIN products p ON p.id = t.product_id
WHERE a.ticket_id = revisions.ticket_id;
DROP INDEX revisions_by_license;
DROP INDEX tickets_by_cluster_and_product;
CREATE INDEX revisions_by_activation ON revisions (activation_id, cluster, product);
CREATE INDEX revisions_by_cluster_and_license ON revisions (cluster, license);
CREATE INDEX revisions_by_cluster_and_product ON revisions (cluster, product);

-- The ticket's customer and item when the report arrived.
ALTER TABLE reports ADD COLUMN customer_id BIGINT REFERENCES customers;
ALTER TABLE reports ADD COLUMN product_id BIGINT REFERENCES products;
-- The product, unless it is the item's own.
ALTER TABLE reports ADD COLUMN product TEXT;
UPDATE reports SET customer_id = t.customer_id, product_id = t.product_id
FROM tickets t WHERE t.id = reports.ticket_id;

ALTER TABLE sales RENAME TO period_lines;
DROP INDEX sales_by_day;
DROP INDEX sales_by_period;
CREATE INDEX period_lines_by_day ON period_lines (booked_on, id);
CREATE INDEX period_lines_by_period ON period_lines (period_id, id);

-- The ledger of sales. Lines are only added, and keep the names that applied when they were.
CREATE TABLE sales (
    id BIGSERIAL PRIMARY KEY,
    booked_on TEXT NOT NULL,
    kind TEXT NOT NULL,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    product_id BIGINT NOT NULL REFERENCES products,
    item TEXT NOT NULL,
    customer_id BIGINT NOT NULL REFERENCES customers,
    customer TEXT NOT NULL,
    customer_reference TEXT,
    reseller_id BIGINT REFERENCES resellers,
    reseller TEXT,
    -- The order number, or the payment's reference.
    reference TEXT,
    quantity BIGINT NOT NULL,
    unit TEXT NOT NULL,
    -- What the line adds to the ticket's totals.
    units BIGINT,
    devices BIGINT,
    emergencies BIGINT,
    starts_on TEXT,
    ends_on TEXT,
    terms_json TEXT NOT NULL,
    actor TEXT,
    note TEXT,
    corrects_id BIGINT REFERENCES sales
);
CREATE INDEX sales_by_day ON sales (booked_on, id);
CREATE INDEX sales_by_reseller ON sales (reseller_id, booked_on, id);
CREATE INDEX sales_by_ticket ON sales (ticket_id, id);

-- The rest books what has happened so far. Both databases read `json(text) ->> 'field'`.
CREATE TABLE past_events (
    booked_on TEXT NOT NULL,
    kind TEXT NOT NULL,
    ticket_id BIGINT NOT NULL,
    -- Orders the events of one day.
    sequence BIGINT NOT NULL,
    reseller_id BIGINT,
    terms TEXT,
    terms_before TEXT,
    added TEXT,
    starts_on TEXT,
    ends_on TEXT,
    actor TEXT
);
CREATE INDEX past_events_by_ticket ON past_events (ticket_id, booked_on, sequence);

INSERT INTO past_events
    (booked_on, kind, ticket_id, sequence, reseller_id, terms, starts_on, ends_on, actor)
SELECT SUBSTR(t.created_at, 1, 10),
    CASE WHEN EXISTS (SELECT 1 FROM revisions WHERE ticket_id = t.id AND package IS NULL)
        THEN 'import' ELSE 'sale' END,
    t.id, -2,
    CASE WHEN a.id IS NULL THEN t.reseller_id
        ELSE CAST(json(a.detail_json) ->> 'reseller_id' AS BIGINT) END,
    COALESCE(json(a.detail_json) ->> 'terms', t.terms_json), s.starts_on, s.ends_on, a.actor
FROM tickets t
LEFT JOIN audit_log a ON a.subject = 'ticket/' || t.id AND a.action = 'ticket.create'
LEFT JOIN periods s ON s.ticket_id = t.id AND s.renewed_on IS NULL
    AND COALESCE(json(a.detail_json) ->> 'terms', t.terms_json) LIKE '%"subscription":%';
UPDATE past_events SET added = terms;

INSERT INTO past_events
    (booked_on, kind, ticket_id, sequence, reseller_id, terms, terms_before, added, actor)
SELECT SUBSTR(a.created_at, 1, 10), SUBSTR(a.action, 8), t.id, a.id, t.reseller_id,
    json(a.detail_json) ->> 'terms', json(a.detail_json) ->> 'before',
    CASE WHEN a.action = 'ticket.refill' THEN a.detail_json END, a.actor
FROM tickets t JOIN audit_log a ON a.subject = 'ticket/' || t.id
WHERE a.action IN ('ticket.change', 'ticket.refill');
DELETE FROM past_events WHERE terms = terms_before;

-- A renewal happens at the start of its day.
INSERT INTO past_events
    (booked_on, kind, ticket_id, sequence, reseller_id, starts_on, ends_on, actor)
SELECT CASE WHEN s.renewed_on < t.created_at THEN SUBSTR(t.created_at, 1, 10) ELSE s.renewed_on END,
    'renewal', t.id, -1, s.reseller_id, s.starts_on, s.ends_on, 'portal'
FROM periods s JOIN tickets t ON t.id = s.ticket_id WHERE s.renewed_on IS NOT NULL;

INSERT INTO past_events (booked_on, kind, ticket_id, sequence, reseller_id)
SELECT canceled_on, 'cancellation', id, 9000000000000000000, reseller_id
FROM tickets WHERE canceled_on IS NOT NULL;
INSERT INTO past_events (booked_on, kind, ticket_id, sequence, reseller_id)
SELECT revoked_on, 'revocation', id, 9000000000000000001, reseller_id
FROM tickets WHERE revoked_on IS NOT NULL;

-- The terms in force at each event.
UPDATE past_events SET terms = COALESCE(
    (SELECT e.terms FROM past_events e
        WHERE e.ticket_id = past_events.ticket_id AND e.kind IN ('sale', 'import', 'change')
        AND (e.booked_on, e.sequence) < (past_events.booked_on, past_events.sequence)
        ORDER BY e.booked_on DESC, e.sequence DESC LIMIT 1),
    (SELECT terms_json FROM tickets WHERE id = past_events.ticket_id))
WHERE terms IS NULL;

INSERT INTO sales (booked_on, kind, ticket_id, product_id, item, customer_id, customer,
    customer_reference, reseller_id, reseller, reference, quantity, unit, units, devices,
    emergencies, starts_on, ends_on, terms_json, actor)
SELECT e.booked_on, e.kind, t.id, p.id, p.item, c.id, c.name, c.reference, r.id, r.name,
    t.reference,
    CASE WHEN e.kind = 'refill' THEN COALESCE(e.devices, e.units, e.emergencies, 0)
        WHEN e.kind = 'cancellation' THEN 0
        WHEN e.kind = 'revocation' THEN -COALESCE(e.seats, 1)
        WHEN e.kind = 'change' AND (e.seats IS NULL) = (e.seats_before IS NULL)
            THEN COALESCE(e.seats - e.seats_before, 0)
        ELSE COALESCE(e.seats, 1) END,
    CASE WHEN e.kind <> 'refill' THEN CASE WHEN e.seats IS NULL THEN 'licenses' ELSE 'seats' END
        WHEN e.devices IS NOT NULL THEN 'devices'
        WHEN e.units IS NOT NULL THEN 'units'
        ELSE 'emergencies' END,
    e.units, e.devices, e.emergencies, e.starts_on, e.ends_on, e.terms, e.actor
FROM (SELECT past_events.*,
        CAST(json(terms) ->> 'seats' AS BIGINT) AS seats,
        CAST(json(terms_before) ->> 'seats' AS BIGINT) AS seats_before,
        NULLIF(CAST(json(added) ->> 'units' AS BIGINT), 0) AS units,
        NULLIF(CAST(json(added) ->> 'devices' AS BIGINT), 0) AS devices,
        NULLIF(CAST(json(added) ->> 'emergencies' AS BIGINT), 0) AS emergencies
    FROM past_events) e
JOIN tickets t ON t.id = e.ticket_id JOIN products p ON p.id = t.product_id
JOIN customers c ON c.id = t.customer_id LEFT JOIN resellers r ON r.id = e.reseller_id
ORDER BY e.booked_on, t.id, e.sequence, e.starts_on;
DROP TABLE past_events;
