-- The ledger of sales. Lines are only added, so a report on past days does not change.
-- A line holds what is billed for one period of a subscription, from the day it is booked.
CREATE TABLE sales (
    id BIGSERIAL PRIMARY KEY,
    booked_on TEXT NOT NULL,
    kind TEXT NOT NULL,
    ticket_id BIGINT NOT NULL REFERENCES tickets,
    period_id BIGINT REFERENCES periods,
    product_id BIGINT NOT NULL REFERENCES products,
    customer_id BIGINT NOT NULL REFERENCES customers,
    reseller_id BIGINT REFERENCES resellers,
    status TEXT NOT NULL,
    -- NULL is unlimited.
    seats BIGINT,
    -- Those of the period's previous line, if there is one.
    seats_before BIGINT
);
CREATE INDEX sales_by_day ON sales (booked_on, id);
CREATE INDEX sales_by_period ON sales (period_id, id);

INSERT INTO sales
    (booked_on, kind, ticket_id, period_id, product_id, customer_id, reseller_id, status, seats)
SELECT
    CASE WHEN s.renewed_on IS NOT NULL THEN s.renewed_on
        WHEN s.starts_on < t.created_at THEN s.starts_on
        ELSE SUBSTR(t.created_at, 1, 10) END,
    CASE WHEN s.renewed_on IS NULL THEN 'sale' ELSE 'renewal' END,
    t.id, s.id, t.product_id, t.customer_id, s.reseller_id, 'active', s.seats
FROM periods s JOIN tickets t ON t.id = s.ticket_id ORDER BY s.id;

INSERT INTO sales (booked_on, kind, ticket_id, period_id, product_id, customer_id, reseller_id,
    status, seats, seats_before)
SELECT t.canceled_on, 'cancellation', t.id, s.id, t.product_id, t.customer_id, s.reseller_id,
    'canceled', s.seats, s.seats
FROM periods s JOIN tickets t ON t.id = s.ticket_id WHERE s.ends_on >= t.canceled_on ORDER BY s.id;

INSERT INTO sales (booked_on, kind, ticket_id, period_id, product_id, customer_id, reseller_id,
    status, seats, seats_before)
SELECT t.revoked_on, 'revocation', t.id, s.id, t.product_id, t.customer_id, s.reseller_id,
    'revoked', s.seats, s.seats
FROM periods s JOIN tickets t ON t.id = s.ticket_id WHERE s.ends_on >= t.revoked_on ORDER BY s.id;

DROP INDEX periods_by_renewal;

-- The product's price when the report arrived.
ALTER TABLE reports ADD COLUMN royalty BIGINT;
ALTER TABLE reports ADD COLUMN currency TEXT;
UPDATE reports SET royalty = p.royalty, currency = p.currency
FROM tickets t JOIN products p ON p.id = t.product_id WHERE t.id = reports.ticket_id;

-- For clusters with thousands of licenses.
CREATE INDEX revisions_by_license ON revisions (license);
CREATE INDEX products_by_cluster_spelling ON products (LOWER(REPLACE(name, '*', '.')));
CREATE INDEX tickets_by_cluster_and_product ON tickets (cluster, product_id);
