//! The API's operations.

use axum::http::{Method, StatusCode};
use serde_json::json;
use trine_activation::{Activated, Uploaded};

use super::Operation;
use super::openapi::describe;
use crate::domain::*;
use crate::error::parse;
use crate::functions::{Module, ModuleInput};
use crate::issuing::{ActivationInput, Upload};

/// Each entry is `name: METHOD path [filters of a list] (Input), Scope => STATUS Output,` and
/// the method of `Tx` that it calls. The input becomes that method's last argument.
macro_rules! operations {
    (@schema) => { None };
    (@schema $kind:ident) => { Some(describe::<$kind>) };
    (|$call:ident| $(
        #[doc = $summary:literal]
        $name:ident: $method:ident $path:literal $([$($filter:ident)*])? $(($input:ident))?,
        $scope:ident => $status:ident $($output:ident)?, $run:ident($($arg:expr),*);
    )+) => {
        pub(super) static OPERATIONS: &[Operation] = &[$(Operation {
            name: stringify!($name),
            summary: $summary,
            method: Method::$method,
            path: $path,
            scope: Scope::$scope,
            status: StatusCode::$status,
            filters: &[$("after", "limit", $(stringify!($filter)),*)?],
            input: operations!(@schema $($input)?),
            output: operations!(@schema $($output)?),
            output_name: stringify!($($output)?),
            run: |tx, $call| Box::pin(async move {
                let _ = &$call; // Some routes take no parameter.
                Ok(json!(tx.$run($($arg,)* $(parse::<$input>($call.body)?)?).await?))
            }),
        }),+];
    };
}

pub(super) use operations;

operations! { |call|
    /// List product groups
    list_product_groups: GET "/v1/product-groups" [q],
        CatalogRead => OK Named, product_groups(&call.filter);
    /// Get a product group
    get_product_group: GET "/v1/product-groups/{id}",
        CatalogRead => OK Named, product_group(call.id);
    /// Create a product group
    create_product_group: POST "/v1/product-groups" (NameInput),
        CatalogWrite => CREATED Named, save_product_group(None);
    /// Replace a product group
    replace_product_group: PUT "/v1/product-groups/{id}" (NameInput),
        CatalogWrite => OK Named, save_product_group(Some(call.id));

    /// List products
    list_products: GET "/v1/products" [q], CatalogRead => OK Product, products(&call.filter);
    /// Get a product
    get_product: GET "/v1/products/{id}", CatalogRead => OK Product, product(call.id);
    /// Create a product
    create_product: POST "/v1/products" (ProductInput),
        CatalogWrite => CREATED Product, save_product(None);
    /// Replace a product
    replace_product: PUT "/v1/products/{id}" (ProductInput),
        CatalogWrite => OK Product, save_product(Some(call.id));

    /// List the modules of remote functions
    list_modules: GET "/v1/modules" [q], CatalogRead => OK Module, modules(&call.filter);
    /// Upload or replace a product's module
    upload_module: POST "/v1/modules" (ModuleInput), CatalogWrite => OK Module, save_module();
    /// Delete a module
    delete_module: DELETE "/v1/modules/{id}", CatalogWrite => NO_CONTENT, delete_module(call.id);

    /// List the devices that are signed in for hosted seats
    list_devices: GET "/v1/devices" [q customer_id], CustomersRead => OK Device, devices(&call.filter);
    /// Remove a device, which ends its access
    remove_device: DELETE "/v1/devices/{id}", CustomersWrite => NO_CONTENT, remove_device(call.id);

    /// List resellers
    list_resellers: GET "/v1/resellers" [q], CustomersRead => OK Named, resellers(&call.filter);
    /// Get a reseller
    get_reseller: GET "/v1/resellers/{id}", CustomersRead => OK Named, reseller(call.id);
    /// Create a reseller
    create_reseller: POST "/v1/resellers" (NameInput),
        CustomersWrite => CREATED Named, save_reseller(None);
    /// Replace a reseller
    replace_reseller: PUT "/v1/resellers/{id}" (NameInput),
        CustomersWrite => OK Named, save_reseller(Some(call.id));

    /// List customers
    list_customers: GET "/v1/customers" [q reference reseller_id],
        CustomersRead => OK Customer, customers(&call.filter);
    /// Get a customer
    get_customer: GET "/v1/customers/{id}", CustomersRead => OK Customer, customer(call.id);
    /// Create a customer
    create_customer: POST "/v1/customers" (CustomerInput),
        CustomersWrite => CREATED Customer, save_customer(None);
    /// Replace a customer
    replace_customer: PUT "/v1/customers/{id}" (CustomerInput),
        CustomersWrite => OK Customer, save_customer(Some(call.id));

    /// List users
    list_users: GET "/v1/users" [q customer_id reseller_id],
        CustomersRead => OK User, users(&call.filter);
    /// Get a user
    get_user: GET "/v1/users/{id}", CustomersRead => OK User, user(call.id);
    /// Create a user
    create_user: POST "/v1/users" (UserInput), CustomersWrite => CREATED User, save_user(None);
    /// Replace a user
    replace_user: PUT "/v1/users/{id}" (UserInput),
        CustomersWrite => OK User, save_user(Some(call.id));
    /// Create a link that sets a user's password
    invite_user: POST "/v1/users/{id}/invitation",
        CustomersWrite => CREATED Invitation, invite(call.id);

    /// Remove a user's second factor
    remove_second_factor: DELETE "/v1/users/{id}/second-factor",
        CustomersWrite => NO_CONTENT, remove_second_factor(call.id);
    /// Disable a user, and remove their name and addresses from all records
    erase_user: POST "/v1/users/{id}/erase", CustomersWrite => OK User, erase_user(call.id);
    /// Remove a customer's name from all records, and erase its users
    erase_customer: POST "/v1/customers/{id}/erase",
        CustomersWrite => OK Customer, erase_customer(call.id);

    /// List groups
    list_groups: GET "/v1/groups" [q customer_id], CustomersRead => OK Group, groups(&call.filter);
    /// Get a group
    get_group: GET "/v1/groups/{id}", CustomersRead => OK Group, group(call.id);
    /// Create a group
    create_group: POST "/v1/groups" (GroupInput),
        CustomersWrite => CREATED Group, save_group(None);
    /// Replace a group
    replace_group: PUT "/v1/groups/{id}" (GroupInput),
        CustomersWrite => OK Group, save_group(Some(call.id));
    /// Delete a group that has no tickets
    delete_group: DELETE "/v1/groups/{id}", CustomersWrite => NO_CONTENT, delete_group(call.id);
    /// List a group's members
    list_members: GET "/v1/groups/{id}/members" [],
        CustomersRead => OK Member, members(call.id, &call.filter);
    /// Add or change a member
    set_member: PUT "/v1/groups/{id}/members/{user_id}" (MemberInput),
        CustomersWrite => NO_CONTENT, set_member(call.id, call.user_id);
    /// Remove a member
    remove_member: DELETE "/v1/groups/{id}/members/{user_id}",
        CustomersWrite => NO_CONTENT, remove_member(call.id, call.user_id);

    /// List tickets
    list_tickets: GET "/v1/tickets" [q reference status customer_id product_id reseller_id group_id],
        TicketsRead => OK Ticket, tickets(&call.filter);
    /// Get a ticket
    get_ticket: GET "/v1/tickets/{id}", TicketsRead => OK Ticket, ticket(call.id);
    /// Sell a license
    create_ticket: POST "/v1/tickets" (TicketInput),
        TicketsWrite => CREATED Ticket, create_ticket();
    /// Change a ticket's terms
    change_terms: PATCH "/v1/tickets/{id}" (TermsInput),
        TicketsWrite => OK Ticket, change_terms(call.id);
    /// Assign a ticket to a person or a group
    assign_ticket: PUT "/v1/tickets/{id}/assignment" (Assignment),
        TicketsWrite => OK Ticket, assign_ticket(call.id);
    /// Replace a ticket's private fields
    set_ticket_metadata: PUT "/v1/tickets/{id}/metadata" (MetadataInput),
        TicketsWrite => OK Ticket, set_ticket_metadata(call.id);
    /// Add units, devices or emergency starts
    refill_ticket: POST "/v1/tickets/{id}/refill" (Refill),
        TicketsWrite => OK Ticket, refill_ticket(call.id);
    /// List public trials and whether they led to a purchase
    list_trials: GET "/v1/trials" [q],
        TicketsRead => OK Trial, trials(&call.filter);
    /// Extend a trial
    extend_trial: POST "/v1/tickets/{id}/extend" (Extension),
        TicketsWrite => OK Ticket, extend_trial(call.id);
    /// Take a ticket to hosted seats, a server or a machine
    change_place: POST "/v1/tickets/{id}/place" (PlaceInput),
        TicketsWrite => OK Ticket, change_place(call.id);
    /// Give a ticket another item, with that item's terms
    change_item: POST "/v1/tickets/{id}/item" (ItemInput),
        TicketsWrite => OK Ticket, change_item(call.id);
    /// Give a ticket to another customer, with a new code
    transfer_ticket: POST "/v1/tickets/{id}/customer" (TransferInput),
        TicketsWrite => OK Ticket, transfer_ticket(call.id);
    /// Replace a ticket's code; devices that signed in with it lose the ticket
    replace_code: POST "/v1/tickets/{id}/code", TicketsWrite => OK Ticket, replace_code(call.id);
    /// Renew a subscription that renews on payment or has lapsed, or correct its last day
    renew_ticket: POST "/v1/tickets/{id}/renew" (Payment),
        TicketsWrite => OK Ticket, renew_ticket(call.id);
    /// Stop a license at the site's next contact, until it is reinstated
    suspend_ticket: POST "/v1/tickets/{id}/suspend",
        TicketsWrite => OK Ticket, suspend_ticket(call.id);
    /// End a suspension
    reinstate_ticket: POST "/v1/tickets/{id}/reinstate",
        TicketsWrite => OK Ticket, reinstate_ticket(call.id);
    /// Let a subscription run out
    cancel_ticket: POST "/v1/tickets/{id}/cancel",
        TicketsWrite => OK Ticket, cancel_ticket(call.id);
    /// Withdraw a cancellation
    resume_ticket: POST "/v1/tickets/{id}/resume",
        TicketsWrite => OK Ticket, resume_ticket(call.id);
    /// End a license permanently at the site's next contact
    revoke_ticket: POST "/v1/tickets/{id}/revoke",
        TicketsWrite => OK Ticket, revoke_ticket(call.id);
    /// List a subscription's periods
    list_periods: GET "/v1/tickets/{id}/periods" [],
        TicketsRead => OK Period, periods(call.id, &call.filter);

    /// Answer the request of a cluster or machine: activate, reissue, or deactivate a machine
    activate_ticket: POST "/v1/tickets/{id}/activate" (ActivationInput),
        TicketsWrite => OK Activated, activate_ticket(call.id);
    /// Fetch an activated ticket's license, signing an update if one is due
    fetch_license: POST "/v1/tickets/{id}/license",
        TicketsWrite => OK Activated, current_license(call.id);
    /// Start a move; the receipt of the ticket's present cluster completes it
    move_ticket: POST "/v1/tickets/{id}/move" (MoveInput),
        TicketsWrite => OK Ticket, move_ticket(call.id);
    /// List the clusters and machines that have or had a ticket
    list_activations: GET "/v1/tickets/{id}/activations" [],
        TicketsRead => OK Activation, activations(call.id, &call.filter);
    /// Get an activation
    get_activation: GET "/v1/activations/{id}", TicketsRead => OK Activation, shown_activation(call.id);
    /// Fetch the license of one cluster or machine
    fetch_activation_license: POST "/v1/activations/{id}/license",
        TicketsWrite => OK Activated, activation_license(call.id);
    /// Free a lost machine, or record that a cluster was destroyed
    free_activation: POST "/v1/activations/{id}/free" (MoveInput),
        TicketsWrite => OK Activation, free_activation(call.id);
    /// Add a line to the ledger of sales that corrects another
    correct_sale: POST "/v1/sales/{id}/corrections" (Correction),
        ReportsWrite => CREATED SaleLine, correct_sale(call.id);
    /// Upload receipts, usage reports or production reports
    upload_signed: POST "/v1/signed-files" (Upload), ReportsWrite => OK Uploaded, upload_signed();

    /// Get the security settings
    get_settings: GET "/v1/settings", Access => OK Settings, settings();
    /// Replace the security settings
    replace_settings: PUT "/v1/settings" (Settings), Access => OK Settings, save_settings();
    /// List API keys
    list_keys: GET "/v1/keys" [q], Access => OK Key, keys(&call.filter);
    /// Create an API key
    create_key: POST "/v1/keys" (KeyInput), Access => CREATED NewKey, create_key();
    /// Delete an API key
    delete_key: DELETE "/v1/keys/{id}", Access => NO_CONTENT, delete_key(call.id);
    /// Read the audit log
    list_audit_log: GET "/v1/audit-log" [q subject],
        AuditRead => OK AuditEntry, audit_log(&call.filter);
}
