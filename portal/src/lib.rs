//! The vendor's portal: tickets, subscriptions, renewal and billing.
