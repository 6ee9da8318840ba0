//! The protocol between a customer's site and the vendor's portal.
