//! Warns before a revocation that stops running programs.

use admin::connection::Connection;
use common::failure::Failure;
use wire::v2::ListSeatsRequest;

use super::Call;

const SEARCH_BYTES_MAX: usize = 128;

/// If `subject` holds leases, asks on a terminal. Otherwise it only warns, because scripts revoke
/// without `--yes`.
pub(super) async fn confirm(
    call: &Call,
    connection: &Connection,
    subject: &str,
) -> Result<(), Failure> {
    let Some(warning) = warning(connection, subject, None).await else { return Ok(()) };
    let ask = || call.console.ask_whether(&format!("{warning}.\nRevoke anyway?"));
    match if call.console.json() { None } else { ask() } {
        Some(true) => {}
        Some(false) => return Err(Failure::usage("not confirmed; nothing was done")),
        None => call.console.progress(format_args!("warning: {warning}")),
    }
    Ok(())
}

/// Warns if `subject` holds leases.
pub(super) async fn warn(
    call: &Call,
    connection: &Connection,
    subject: &str,
    account: Option<&str>,
) {
    if let Some(warning) = warning(connection, subject, account).await {
        call.console.progress(format_args!("warning: {warning}"));
    }
}

async fn warning(connection: &Connection, subject: &str, account: Option<&str>) -> Option<String> {
    let leases = match count_leases(connection, subject, account).await {
        0 => return None,
        1 => "1 lease".to_owned(),
        count => format!("{count} leases"),
    };
    Some(format!(
        "{subject} holds {leases}. Each program that uses a revoked credential loses its seat"
    ))
}

/// A listing that fails ends the count, because it must not prevent a revocation.
async fn count_leases(connection: &Connection, subject: &str, account: Option<&str>) -> usize {
    let (mut count, mut next) = (0, Some(0));
    while let Some(cursor) = next {
        let request = ListSeatsRequest {
            search: subject.get(..SEARCH_BYTES_MAX).unwrap_or(subject).to_owned(),
            account: account.unwrap_or_default().to_owned(),
            limit: 1_000,
            cursor,
            ..ListSeatsRequest::default()
        };
        let Ok(page) = connection.operator().list_holders(&request).await else { break };
        let running = page.holders.iter().filter(|holder| !holder.lingering);
        count += running.flat_map(|it| &it.seat).filter(|seat| seat.subject == subject).count();
        next = page.next;
    }
    count
}
