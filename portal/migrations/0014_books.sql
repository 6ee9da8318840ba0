-- An item's price at a time is that of the last row that had begun by then.
CREATE TABLE prices (
    id BIGSERIAL PRIMARY KEY,
    product_id BIGINT NOT NULL REFERENCES products,
    -- Empty for an item's first price.
    from_at TEXT NOT NULL,
    royalty BIGINT,
    currency TEXT
);
CREATE INDEX prices_by_product ON prices (product_id, id);
INSERT INTO prices (product_id, from_at, royalty, currency)
SELECT id, '', royalty, currency FROM products ORDER BY id;
INSERT INTO prices (product_id, from_at, royalty, currency)
SELECT p.id, CASE WHEN a.action = 'product.create' THEN '' ELSE a.created_at END,
    CAST(json(a.detail_json) ->> 'royalty' AS BIGINT), json(a.detail_json) ->> 'currency'
FROM products p JOIN audit_log a ON a.subject = 'product/' || p.id
WHERE a.action IN ('product.create', 'product.update') ORDER BY a.id;

-- The customer or the item that a ticket had until a time.
CREATE TABLE former_owners (
    id BIGSERIAL PRIMARY KEY,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    until_at TEXT NOT NULL,
    customer_id BIGINT REFERENCES customers,
    product_id BIGINT REFERENCES products
);
CREATE INDEX former_owners_by_ticket ON former_owners (ticket_id, id);
CREATE INDEX former_owners_by_time ON former_owners (until_at);
INSERT INTO former_owners (ticket_id, until_at, customer_id, product_id)
SELECT t.id, a.created_at,
    CASE WHEN a.action = 'ticket.transfer' THEN CAST(json(a.detail_json) ->> 'before' AS BIGINT) END,
    CAST(json(a.detail_json) -> 'before' ->> 'product_id' AS BIGINT)
FROM tickets t CROSS JOIN audit_log a
WHERE a.subject = 'ticket/' || t.id AND a.action || '' IN ('ticket.transfer', 'ticket.change_item')
ORDER BY a.id;

-- The payments that renewed a subscription, and the corrections of its last day.
CREATE TABLE payments (
    id BIGSERIAL PRIMARY KEY,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    booked_on TEXT NOT NULL,
    -- NULL for a row from before this migration, as in `sales`.
    booked_ms BIGINT,
    ends_on TEXT NOT NULL,
    reference TEXT,
    correction_flag BIGINT NOT NULL
);
CREATE INDEX payments_by_ticket ON payments (ticket_id, id);
INSERT INTO payments (ticket_id, booked_on, ends_on, reference, correction_flag)
SELECT t.id, SUBSTR(a.created_at, 1, 10), json(a.detail_json) ->> 'ends_on',
    json(a.detail_json) ->> 'reference', CASE WHEN a.action = 'ticket.renew' THEN 0 ELSE 1 END
FROM tickets t CROSS JOIN audit_log a
WHERE a.subject = 'ticket/' || t.id AND a.action || '' IN ('ticket.renew', 'ticket.correct_end')
    AND a.actor <> 'portal'
ORDER BY a.id;
ALTER TABLE sales ADD COLUMN booked_ms BIGINT;

-- A line describes its period fully, and stays when the period is taken back.
ALTER TABLE period_lines ADD COLUMN starts_on TEXT NOT NULL DEFAULT '';
ALTER TABLE period_lines ADD COLUMN ends_on TEXT NOT NULL DEFAULT '';
ALTER TABLE period_lines ADD COLUMN renewed_on TEXT;
ALTER TABLE period_lines ADD COLUMN quantity BIGINT NOT NULL DEFAULT 0;
ALTER TABLE period_lines ADD COLUMN quantity_before BIGINT;
ALTER TABLE period_lines ADD COLUMN unit TEXT NOT NULL DEFAULT '';
UPDATE period_lines SET starts_on = s.starts_on, ends_on = s.ends_on, renewed_on = s.renewed_on,
    quantity = COALESCE(period_lines.seats, 1),
    quantity_before = CASE WHEN kind NOT IN ('sale', 'renewal') THEN COALESCE(seats_before, 1) END,
    unit = CASE WHEN period_lines.seats IS NULL THEN 'licenses' ELSE 'seats' END
FROM periods s WHERE s.id = period_lines.period_id;
UPDATE period_lines SET unit = 'machines', quantity = m.machines,
    quantity_before = CASE WHEN quantity_before IS NOT NULL THEN m.machines END
FROM (SELECT p.id, COALESCE(CAST(json(l.terms_json) ->> 'machines' AS BIGINT), 1) AS machines
    FROM period_lines p JOIN sales l ON l.id = (SELECT MAX(id) FROM sales
        WHERE ticket_id = p.ticket_id AND booked_on || '' <= p.booked_on
        AND kind NOT IN ('refill', 'correction')
        AND (p.kind NOT IN ('sale', 'renewal') OR starts_on = p.starts_on))
    WHERE l.unit = 'machines') m
WHERE m.id = period_lines.id;
CREATE INDEX period_lines_by_start ON period_lines (ticket_id, starts_on, id);
CREATE INDEX period_lines_by_end ON period_lines (ends_on);

-- When use entered the books, and its customer's reseller at that time.
ALTER TABLE reports ADD COLUMN booked_ms BIGINT NOT NULL DEFAULT 0;
ALTER TABLE reports ADD COLUMN reseller_id BIGINT REFERENCES resellers;
-- The row whose units and devices this one takes back, or books at another price or customer.
ALTER TABLE reports ADD COLUMN corrects_id BIGINT REFERENCES reports;
-- Whether it was booked after a restore, for use that may have come before.
ALTER TABLE reports ADD COLUMN recovered_flag BIGINT NOT NULL DEFAULT 0;
UPDATE reports SET booked_ms = to_ms - 1,
    reseller_id = (SELECT reseller_id FROM customers WHERE id = reports.customer_id);
CREATE INDEX reports_by_booking ON reports (booked_ms);
CREATE INDEX report_corrections ON reports (corrects_id) WHERE corrects_id IS NOT NULL;

CREATE TABLE restores (
    id BIGSERIAL PRIMARY KEY,
    backup_ms BIGINT NOT NULL,
    restored_ms BIGINT NOT NULL
);

-- When its administrator last asked for a sync.
ALTER TABLE clusters ADD COLUMN sync_asked_ms BIGINT NOT NULL DEFAULT 0;

-- Accounts are named after this and their customer, so that a restored portal finds them again.
CREATE TABLE account_salt (id BIGSERIAL PRIMARY KEY, salt TEXT NOT NULL);
INSERT INTO account_salt (salt) VALUES (CAST(random() AS TEXT) || CAST(random() AS TEXT));

-- Hosted use of a license that a restored portal does not know yet.
CREATE TABLE unassigned_usage (
    id BIGSERIAL PRIMARY KEY,
    cluster TEXT NOT NULL,
    account TEXT NOT NULL,
    license TEXT NOT NULL,
    product TEXT NOT NULL,
    from_ms BIGINT NOT NULL,
    to_ms BIGINT NOT NULL,
    units BIGINT NOT NULL,
    usage_json TEXT NOT NULL,
    UNIQUE (cluster, account, license, from_ms)
);

-- The ticket's item when it was signed. NULL for a row from before this migration.
ALTER TABLE revisions ADD COLUMN product_id BIGINT REFERENCES products;

-- The units of the total that automatic refills gave to single machines, and this machine's part.
ALTER TABLE tickets ADD COLUMN machine_refills BIGINT NOT NULL DEFAULT 0;
ALTER TABLE activations ADD COLUMN refills BIGINT NOT NULL DEFAULT 0;

-- The due work sets the ends of public trials.
UPDATE tickets SET due_ms = 0 WHERE public_trial_flag = 1 AND status = 'active';
