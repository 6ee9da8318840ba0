//! The command that carries out a remedy. Messages that can reach an application's user state
//! the remedy only in words.

use common::code::Code;
use common::detail::Detail;
use common::failure::Failure;

/// `failure` with the command for its code, unless it has a next step or names a command.
pub(crate) fn with_command(failure: Failure) -> Failure {
    match command(&failure) {
        Some(command) if !failure.has_next() && !failure.message().contains("`trine ") => {
            failure.next(command)
        }
        _ => failure,
    }
}

/// What a user of `trine` does about a failure.
pub fn command(failure: &Failure) -> Option<String> {
    let (code, message) = (failure.code(), failure.message());
    let is_local = failure.has(Detail::NodeLocked);
    // Where these codes are reasons, the message has no tag.
    let is_from_portal = matches!(
        Code::find("PORTAL_REFUSED", message),
        Some(Code::HostingMismatch | Code::TooManyDevices)
    );
    let hint = match code {
        "UNKNOWN_PRODUCT" | "PROOF_REFUSED" if failure.has(Detail::OtherRoot) => {
            "check that --vendor-root is the root of the vendor that issued the license"
        }
        "UNTRUSTED" if failure.has(Detail::CertificateDate) => {
            "check this machine's date and time first"
        }
        "UNREACHABLE" if failure.has(Detail::DnsTimeout) => {
            "check this machine's name server, or name the server by its IP address"
        }
        "LICENSE_EXPIRED"
        | "LICENSE_SUSPENDED"
        | "TRIAL_ENDED"
        | "USAGE_PERIOD_OVER"
        | "VERSION_TOO_HIGH"
        | "MAINTENANCE_EXPIRED"
        | "CLOCK_SET_BACK"
        | "CONTACT_OVERDUE"
            if is_local =>
        {
            "`trine local sync` contacts the vendor's portal"
        }
        "LICENSE_REVOKED" if is_local => "`trine local activate` redeems a ticket",
        "UNKNOWN_PRODUCT" if is_local => {
            "`trine local status` lists the licenses, and `trine local activate` redeems a ticket"
        }
        "OTHER_MACHINE" | "LOCAL_DAMAGED" | "NOT_ACTIVATED" => {
            "`trine local activate` redeems a ticket"
        }
        "DEACTIVATED" => "`trine local deactivate` sends the receipt",
        "ACTIVATIONS_EXHAUSTED" => {
            "run `trine local deactivate` on the other machine, or add --replace if it is lost"
        }
        "LICENSE_FILE_OUTDATED" => "`trine local request` writes a request",
        "NO_PORTAL" => {
            "add --portal, or use `trine local request` and `trine local deactivate --receipt`"
        }
        "HOSTING_MISMATCH" if is_from_portal => {
            "redeem a ticket with `trine local activate` for a machine, `trine license activate` for a server, or `trine login` if it is hosted"
        }
        "PORTAL_UNTRUSTED" => "give the portal's CA with --portal-ca",
        "SIGNED_OUT" => {
            let portal = message.split([' ', ',']).find(|word| word.contains("://"));
            return Some(format!("run `trine login --portal {}`", portal.unwrap_or("URL")));
        }
        "TOO_MANY_DEVICES" if is_from_portal => "run `trine logout` on another device",
        "TOO_MANY_DEVICES" => "`trine license users remove` clears a user's devices",
        "MACHINE_REMOVED" => "run `trine join CODE`",
        "NAMED_USERS_FULL" => "see `trine license users`",
        "ALREADY_BORROWED" => "`trine borrow --extend` extends it",
        "CERTIFICATE_REVOKED" => "`trine pki issue` issues a certificate",
        "RESTORING" => "run the same `trine cluster restore` again to resume",
        "LEVEL_TOO_LOW" => "`trine cluster upgrade` raises the feature level",
        "NO_QUORUM" => {
            "`trine cluster status` and `trine cluster doctor` show which nodes are down"
        }
        "SHARES_MISSING" | "RESTORED" | "LEDGERS_DIFFER" => "see `trine cluster status`",
        "PROOF_UNAVAILABLE" | "EPOCHS_DIFFER" => "see `trine cluster doctor`",
        _ if is_local => "see `trine local status`",
        "UNKNOWN_PRODUCT" => "see `trine products`, or `trine license list` as an operator",
        "NO_UNIT_COUNTER" => "see `trine units list`",
        _ => return None,
    };
    Some(hint.to_owned())
}
