//! The API's operations for webhooks, mail, branding and the overview.

use axum::http::{Method, StatusCode};
use serde_json::json;

use super::Operation;
use super::openapi::describe;
use super::routes::operations;
use crate::domain::*;
use crate::error::parse;

operations! { |call|
    /// List webhooks
    list_webhooks: GET "/v1/webhooks" [], Access => OK Webhook, webhooks(&call.filter);
    /// Get a webhook
    get_webhook: GET "/v1/webhooks/{id}", Access => OK Webhook, webhook(call.id);
    /// Create a webhook, which receives every later entry of the audit log
    create_webhook: POST "/v1/webhooks" (WebhookInput),
        Access => CREATED WebhookSecret, create_webhook();
    /// Replace a webhook's address, or disable or enable it
    replace_webhook: PUT "/v1/webhooks/{id}" (WebhookInput),
        Access => OK Webhook, change_webhook(call.id);
    /// Delete a webhook and its events
    delete_webhook: DELETE "/v1/webhooks/{id}", Access => NO_CONTENT, delete_webhook(call.id);
    /// Create a new secret; the previous one also signs for 24 hours
    rotate_webhook_secret: POST "/v1/webhooks/{id}/secret",
        Access => CREATED WebhookSecret, rotate_webhook_secret(call.id);
    /// Send all of a webhook's events that have not arrived
    replay_webhook: POST "/v1/webhooks/{id}/replay", Access => OK Queued, replay_webhook(call.id);
    /// List a webhook's events
    list_webhook_messages: GET "/v1/webhooks/{id}/messages" [q subject],
        Access => OK Message, messages(Some(call.id), &call.filter);

    /// List the mail and webhook events of the last 30 days
    list_messages: GET "/v1/messages" [q subject],
        Access => OK Message, messages(None, &call.filter);
    /// Send a message again
    replay_message: POST "/v1/messages/{id}/replay", Access => OK Message, replay_message(call.id);
    /// Mail a link that sets a user's password
    mail_invitation: POST "/v1/users/{id}/mail",
        CustomersWrite => ACCEPTED Queued, mail_invitation(call.id);
    /// Mail a ticket's code
    mail_ticket: POST "/v1/tickets/{id}/mail" (TicketMail),
        TicketsWrite => ACCEPTED Queued, mail_ticket(call.id);

    /// Get the vendor's name and logo
    get_branding: GET "/v1/branding", Access => OK Branding, branding();
    /// Replace the vendor's name and logo
    replace_branding: PUT "/v1/branding" (Branding), Access => OK Branding, save_branding();

    /// List what ends soon, unconfirmed revocations and sites that stopped syncing
    get_overview: GET "/v1/overview", TicketsRead => OK Overview, overview(OVERVIEW_ROWS_MAX);
}
