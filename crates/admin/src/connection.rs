//! Speaking with a cluster: the client for a target, and its failures as ours.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use common::code::Code;
use common::detail::Detail;
use common::failure::Failure;
use tokio::runtime::{Builder, Runtime};
use trine_client::observe::Observer;
use trine_client::{
    AcquireError, CallError, Client, Operator, Options, OptionsError, Outcome, Reason,
};
use trine_os::process::Signals;
use trine_os::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use crate::context::{Credential, Purpose, Target, environment};
use crate::global::Global;
use crate::hints;

/// How long the shares of a new license may take to be proved and to sign. They
/// take a fraction of a second when the nodes are up.
pub const SERVING_MAX: Duration = Duration::from_secs(15);

/// The runtime of a command that is not a server.
pub fn runtime() -> Result<Runtime, Failure> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed(format!("cannot start the runtime: {error}")))
}

/// Runs a command's work on a new [`runtime`].
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // Without the trait object, the runtime's scheduler is compiled again for each command.
    let work: Pin<Box<dyn Future<Output = Result<T, Failure>> + '_>> = Box::pin(work);
    runtime()?.block_on(work)
}

/// Does `what` unless somebody ends this process first, by Ctrl-C, a signal or the
/// end of its terminal; either way the caller cleans up.
pub async fn until_interrupted<T>(
    what: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        done = what => done,
        signal = interrupted() => Err(Failure::signalled(signal?, "interrupted")),
    }
}

/// Waits for SIGINT, SIGTERM, SIGHUP or SIGQUIT, and gives its number.
pub async fn interrupted() -> Result<i32, Failure> {
    Ok(catch(&[SIGINT, SIGTERM, SIGHUP, SIGQUIT])?.recv().await)
}

/// Receives these signals from now on.
pub fn catch(signals: &[i32]) -> Result<Signals, Failure> {
    Signals::catch(signals)
        .map_err(|error| Failure::failed(format!("cannot catch signals: {error}")))
}

/// A client and where it was sent.
#[derive(Debug)]
pub struct Connection {
    /// Whom it asks, and as whom.
    pub target: Target,
    /// The client.
    pub client: Client,
}

impl Connection {
    /// Finds the cluster for a command. Nothing is sent yet.
    pub async fn find(global: &Global, purpose: Purpose) -> Result<Self, Failure> {
        Self::to(Target::resolve(global, purpose)?).await
    }

    /// A client of `target`.
    pub async fn to(target: Target) -> Result<Self, Failure> {
        let options = options(&target)?;
        Self::with(target, options).await
    }

    /// A client of `target` that gives every try so long to be answered.
    pub async fn patient(target: Target, answer_within: Duration) -> Result<Self, Failure> {
        let options = options(&target)?.slow_answers(answer_within);
        Self::with(target, options).await
    }

    /// A client of `target` that makes each call alone, as plain gRPC clients do.
    pub async fn without_sessions(target: Target) -> Result<Self, Failure> {
        let options = options(&target)?.without_sessions();
        Self::with(target, options).await
    }

    /// A client of `target` whose every attempt and answer `observer` hears of.
    pub async fn observed(target: Target, observer: Arc<dyn Observer>) -> Result<Self, Failure> {
        let options = options(&target)?.observer(observer);
        Self::with(target, options).await
    }

    /// A client of `target` with the options that `configure` sets.
    pub async fn configured(
        target: Target,
        configure: impl FnOnce(Options) -> Options,
    ) -> Result<Self, Failure> {
        let options = configure(options(&target)?);
        Self::with(target, options).await
    }

    async fn with(target: Target, options: Options) -> Result<Self, Failure> {
        let client = Client::connect(options).await.map_err(Failure::usage)?;
        Ok(Self { target, client })
    }

    /// What operators may do.
    pub fn operator(&self) -> Operator {
        self.client.operator()
    }

    /// Waits until this very update of a license serves: until two shares of it
    /// have been proved and have signed for the term. Gives the reason if it
    /// does not within `patience`.
    pub async fn serving(
        &self,
        license: &str,
        serial: u64,
        patience: Duration,
    ) -> Result<Option<String>, Failure> {
        let deadline = tokio::time::Instant::now() + patience;
        loop {
            let status = self.operator().only(license).status().await;
            let status = status.map_err(|error| self.unread(&error))?;
            let reason = match status.licenses.into_iter().find(|found| found.id == license) {
                Some(found) if found.serving && found.serial == serial => return Ok(None),
                Some(found) if found.serial != serial => {
                    format!("serial {} is still in effect", found.serial)
                }
                Some(found) => found.reason,
                None => "it is not listed".to_owned(),
            };
            if tokio::time::Instant::now() >= deadline {
                return Ok(Some(reason));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The numbers of the seats that the ledger lists for `product`.
    pub async fn listed_seats(&self, product: &str) -> Result<BTreeSet<u64>, Failure> {
        let listed = self.operator().seats(Some(product)).await;
        let listed = listed.map_err(|error| self.unread(&error))?;
        Ok(listed.seats.iter().map(|seat| seat.seat).collect())
    }

    /// A failed call as a failed command, with what to do next.
    pub fn failed(&self, error: &CallError) -> Failure {
        let what = error.failure();
        let failure = match error {
            CallError::Unknown(_) => {
                translate(what.outcome, what.reason, error).with_details_of(&what.message)
            }
            CallError::Refused(_) | CallError::NotDone(_) => {
                translate(what.outcome, what.reason, &what.message)
            }
        };
        self.hint(what.reason, failure)
    }

    /// The same of a call that only reads: nothing is in doubt but the answer.
    pub fn unread(&self, error: &CallError) -> Failure {
        let what = error.failure();
        self.hint(what.reason, translate(what.outcome, what.reason, &what.message))
    }

    /// A seat that was not taken as a failed command, with what to do next.
    pub fn not_acquired(&self, error: &AcquireError) -> Failure {
        let reason = error.reason();
        let failure = match error {
            AcquireError::Invalid(_) => Failure::usage(error),
            AcquireError::Ended { .. } => Failure::refused(reason.as_str(), error),
            AcquireError::Refused(what) | AcquireError::NotDone(what) => {
                translate(what.outcome, reason, &what.message)
            }
            AcquireError::Unknown { lease, withdrawn, failure: what } => {
                let failure = translate(what.outcome, reason, error).with_details_of(&what.message);
                if !withdrawn {
                    return failure.next(format!(
                        "cancel it with `trine release {lease}`; a request with --not-after and without --wait can also be retried unchanged"
                    ));
                }
                failure
            }
        };
        self.hint(reason, failure)
    }

    fn hint(&self, reason: Reason, failure: Failure) -> Failure {
        if matches!(reason, Reason::NoQuorum | Reason::SharesMissing) && self.target.is_sign_in() {
            let whom = if self.target.is_joined() { "license administrator" } else { "vendor" };
            return failure.next(format!("try again, or tell the {whom}"));
        }
        let failure = hints::with_command(failure);
        // It names the next step already.
        if failure.to_string().contains("`trine ") {
            return failure;
        }
        let asked: Vec<String> = self.target.hosts.iter().map(ToString::to_string).collect();
        let is_by_vendor = matches!(
            Code::parse(failure.code()),
            Some(Code::LicenseSuspended | Code::LicenseRevoked)
        );
        match reason {
            _ if failure.has(Detail::BehindAgent) => {
                failure.next("the agent runs; `trine why PRODUCT` shows what its sources answer")
            }
            Reason::Unreachable if self.client.each_server().len() > 1 => {
                failure.next("`trine why PRODUCT` shows each server, its setting and its answer")
            }
            Reason::Unreachable => match &self.target.development {
                Some(dir) => failure.next(format!(
                    "is the development cluster up? start it with `trine up --dir {}`",
                    dir.display()
                )),
                None if asked.is_empty() => failure,
                None => {
                    failure.next(format!("tried {}, from {}", asked.join(", "), self.target.hosts_origin()))
                }
            },
            Reason::IdReused => failure.next(
                "to retry an earlier request, repeat all its arguments, including --not-after; the same id with other arguments is a different request",
            ),
            Reason::NoSeatFree => failure.next("wait for a seat with --wait 5m"),
            Reason::LicenseExpired if is_by_vendor => {
                failure.next("contact the vendor")
            }
            Reason::LicenseExpired => failure.next(
                "have the license renewed; if it was, try again shortly, or run `trine license sync` as an operator",
            ),
            // Who takes seats must not be led to form a cluster that waits for a restore.
            Reason::NotFormed => failure
                .next("contact the cluster's operator; `trine cluster doctor` shows the next steps"),
            Reason::ReleaseLocked => failure.next("add the --release-secret that `trine acquire` printed"),
            Reason::WrongRole => failure
                .next("use another identity: operators run the cluster, applications take seats"),
            _ => failure,
        }
    }
}

pub(crate) fn translate(
    outcome: Outcome,
    reason: Reason,
    message: impl std::fmt::Display,
) -> Failure {
    let name = reason.as_str();
    if reason.is_not_allowed() || reason == Reason::LineNotAllowed {
        return Failure::not_allowed(name, message);
    }
    match (reason, outcome) {
        (Reason::Invalid, _) => Failure::usage(message),
        (Reason::BadAnswer, _) => Failure::failed(message),
        (Reason::HistoryDamaged, _) => Failure::unsound(name, message),
        // Not a decision about what was asked: how the cluster is at this moment.
        (
            Reason::NoQuorum
            | Reason::TermUnsigned
            | Reason::NotLeader
            | Reason::LeaderChanged
            | Reason::LedgersDiffer
            | Reason::EpochsDiffer
            | Reason::EpochsUnknown
            | Reason::HistoryIncomplete
            | Reason::Draining
            | Reason::Overloaded
            | Reason::Unreachable,
            _,
        ) => Failure::unreachable(name, message),
        (_, Outcome::Refused) => Failure::refused(name, message),
        (_, Outcome::Unknown) => Failure::unreachable(name, message),
        (_, Outcome::NotDone) => Failure::refused(name, message),
    }
}

/// The options of a client of `target`. Reads its credentials.
pub fn options(target: &Target) -> Result<Options, Failure> {
    let var = |name: &str| environment(name)?.into_string().ok();
    if target.is_joined() {
        let options = match target.nodes.is_empty() {
            true => Options::of_file_at(&target.ca, &target.hosts),
            // `TRINE_HOST` is no agent here, even on loopback.
            false => Ok(Options::without_server().with_other_servers(var)),
        };
        return options.and_then(|it| it.with_settings(var)).map_err(Failure::usage);
    } else if target.is_sign_in() {
        let options = Options::from_vars_with(var, None);
        return Ok(options.map_err(Failure::usage)?.borrowed_seats(None));
    }
    let text = |path: &std::path::Path| path.to_string_lossy().into_owned();
    let hosts: Vec<String> = target.hosts.iter().map(ToString::to_string).collect();
    let find = |name: &str| match (name, &target.credential) {
        ("TRINE_HOST", _) => Some(hosts.join(",")),
        ("TRINE_CA", _) => Some(text(&target.ca)),
        ("TRINE_CERT", Credential::Certificate(pair)) => Some(text(&pair.cert)),
        ("TRINE_KEY", Credential::Certificate(pair)) => Some(text(&pair.key)),
        ("TRINE_TOKEN_FILE", Credential::TokenFile(path)) => Some(text(path)),
        ("TRINE_USER" | "TRINE_MACHINE" | "TRINE_PROJECT" | "TRINE_PROXY", _) => {
            environment(name).map(|value| value.to_string_lossy().into_owned())
        }
        _ => None,
    };
    let options = Options::from_vars(find).map(|options| match target.fallbacks() {
        [] => options,
        nodes => options.fall_back_on(nodes.to_vec()),
    });
    options.map_err(|error| match (&error, &target.credential) {
        (OptionsError::File { variable, path, source }, _) => {
            Failure::usage(format!("{}: cannot read {path}: {source}", origin(variable)))
        }
        (OptionsError::Token, Credential::TokenFile(path)) => {
            Failure::usage(format!("{}: {}: {error}", origin("TRINE_TOKEN_FILE"), path.display()))
        }
        _ => Failure::usage(error),
    })
}

/// Where the user set what the client library knows as `variable`.
fn origin(variable: &str) -> String {
    if environment(variable).is_some() {
        return variable.to_owned();
    }
    format!("`{}` in the context file", variable.trim_start_matches("TRINE_").to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use common::exit::Exit;

    use super::*;

    #[test]
    fn exit_codes_tell_a_no_from_nobody_there() {
        let exit = |outcome, reason| translate(outcome, reason, "").exit();
        assert_eq!(exit(Outcome::Refused, Reason::NoSeatFree), Exit::Refused);
        assert_eq!(exit(Outcome::Refused, Reason::SharesMissing), Exit::Refused);
        assert_eq!(exit(Outcome::NotDone, Reason::NotFormed), Exit::Refused);
        assert_eq!(exit(Outcome::NotDone, Reason::NoQuorum), Exit::Unreachable);
        assert_eq!(exit(Outcome::NotDone, Reason::Unreachable), Exit::Unreachable);
        assert_eq!(exit(Outcome::Unknown, Reason::NoAnswer), Exit::Unreachable);
        assert_eq!(exit(Outcome::NotDone, Reason::WrongRole), Exit::NotAllowed);
        assert_eq!(exit(Outcome::NotDone, Reason::HistoryIncomplete), Exit::Unreachable);
        assert_eq!(exit(Outcome::NotDone, Reason::HistoryDamaged), Exit::Unsound);
        assert_eq!(exit(Outcome::NotDone, Reason::Invalid), Exit::Usage);
    }
}
