//! `trine machine`: join codes, and the machines that have joined.

use std::time::Duration;

use admin::connection::{self, Connection};
use admin::context::Purpose;
use clap::{Args, Subcommand};
use common::dates::{parse_short_duration, show_date};
use common::exit::Exit;
use common::failure::Failure;
use license::product::WallTime;
use serde_json::{Value, json};
use wire::v2;

use super::Call;

const EXAMPLES: &str = "\
Examples:
  trine machine invite desktops --uses 500 --for 7d --subnet 10.1.0.0/16
  trine machine codes
  trine machine withdraw desktops
  trine machine list ws-17
  trine machine remove ws-17
  trine machine allow ws-17
  trine machine refused";

/// Make join codes, and list and remove the machines that have joined
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Machine {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Invite(Invite),
    /// List the join codes that can still be used
    #[command(after_help = EXAMPLES)]
    Codes,
    /// End all join codes of a name; their machines stay
    #[command(after_help = EXAMPLES)]
    Withdraw {
        /// The codes' name
        name: String,
    },
    /// List the machines that have joined
    #[command(after_help = EXAMPLES)]
    List {
        /// Only those with this text in their name, user or credential
        search: Option<String>,
    },
    /// End the credentials of a machine and keep it from joining; its programs lose their seats
    #[command(after_help = EXAMPLES)]
    Remove {
        /// A machine's name, a credential, or joined/NAME for all that used the codes of that name
        which: String,
        /// Do not ask if this means several credentials
        #[arg(long)]
        yes: bool,
    },
    /// Let a removed machine join again
    #[command(after_help = EXAMPLES)]
    Allow {
        /// A machine's name, its former credential, or joined/NAME for all that had such a one
        which: String,
    },
    /// List the latest refused joins, and the machines that were removed
    #[command(after_help = EXAMPLES)]
    Refused,
}

/// Make a code for `trine join`
///
/// The code is printed once and is not stored. Whoever has it can join until it ends.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
struct Invite {
    /// Names the code. A policy matches its machines with credentials = ["joined/NAME/*"]
    name: String,
    /// How many machines may join, up to 250000
    #[arg(long, default_value_t = 1)]
    uses: u32,
    /// How long the code lasts, up to 365d
    #[arg(long = "for", value_name = "DURATION", default_value = "7d", value_parser = parse_short_duration)]
    lifetime: Duration,
    /// Join only from this subnet, such as 10.1.0.0/16. May be repeated
    #[arg(long = "subnet", value_name = "SUBNET", value_delimiter = ',')]
    subnets: Vec<String>,
    /// Where the machines connect [default: a single server's address, else this command's]
    #[arg(long, value_name = "HOSTS")]
    address: Option<String>,
}

impl Machine {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        connection::block_on(async {
            let connection = Connection::find(&call.global, Purpose::Operator).await?;
            let (operator, failed) = (connection.operator(), |error| connection.failed(&error));
            match self.action {
                Action::Invite(invite) => invite.run(call, &connection).await,
                Action::Codes => {
                    show_codes(call, "join code", &operator.join_codes().await.map_err(failed)?)
                }
                Action::Withdraw { name } => {
                    let mut codes = operator.join_codes().await.map_err(failed)?;
                    codes.retain(|code| code.name.eq_ignore_ascii_case(&name));
                    if codes.is_empty() {
                        let message = format!("no usable join code is named {name:?}");
                        return Err(Failure::refused("UNKNOWN_TOKEN", message)
                            .next("see `trine machine codes`"));
                    }
                    operator.end_join_codes(&name).await.map_err(failed)?;
                    show_codes(call, "withdrawn", &codes)
                }
                Action::List { search } => {
                    let machines = operator.machines(&search.unwrap_or_default()).await;
                    show_machines(call, "machine", &machines.map_err(failed)?)
                }
                Action::Remove { which, yes } => remove(call, &connection, &which, yes).await,
                Action::Allow { which } => allow(call, &connection, &which).await,
                Action::Refused => show_refused(call, &operator.admission().await.map_err(failed)?),
            }
        })?;
        Ok(Exit::Done)
    }
}

impl Invite {
    async fn run(self, call: &Call, connection: &Connection) -> Result<(), Failure> {
        let Self { name, uses, lifetime, subnets, address } = self;
        let hosts = admin::joining::hosts(connection, &address.unwrap_or_default()).await?;
        let lifetime_ms = lifetime.as_millis().try_into().unwrap_or(u64::MAX);
        let terms = v2::AddJoinCodeRequest { name, lifetime_ms, uses, subnets, digest: Vec::new() };
        let added = connection.operator().add_join_code(hosts, terms).await;
        let (code, terms) = added.map_err(|error| connection.failed(&error))?;
        let mut result = code_json(&terms);
        result["code"] = code.to_string().into();
        call.console.progress(format_args!(
            "Run `trine join CODE` on each machine. Uses: {uses}, until {}. The code is shown only now:",
            date(terms.expires_ms)
        ));
        call.console.result(&result, |page| page.line(code))
    }
}

async fn remove(
    call: &Call,
    connection: &Connection,
    which: &str,
    yes: bool,
) -> Result<(), Failure> {
    let (operator, failed) = (connection.operator(), |error| connection.failed(&error));
    let mut machines = operator.machines(which).await.map_err(failed)?;
    machines.retain(|it| is_meant(which, &it.name, &it.subject));
    if machines.is_empty() {
        let message = format!("no joined machine is named {which:?}");
        return Err(Failure::refused("UNKNOWN_TOKEN", message).next("see `trine machine list`"));
    }
    if machines.len() > 1 && !yes {
        let question = format!("Remove all {} credentials of {which}?", machines.len());
        call.console
            .confirm(&question, "add --yes, or name one credential from `trine machine list`")?;
    }
    let subjects: Vec<_> = machines.iter().map(|it| it.subject.clone()).collect();
    let mut copies = operator.machines("#").await.map_err(failed)?;
    copies.retain(|copy| {
        let original = copy.subject.split_once('#').map(|parts| parts.0.to_owned());
        original.is_some_and(|it| subjects.contains(&it)) && !subjects.contains(&copy.subject)
    });
    if !copies.is_empty() && !yes {
        let question = format!(
            "{} other machines share this credential, and must join again. Remove it?",
            copies.len()
        );
        call.console
            .confirm(&question, "other machines share this credential; add --yes to end it")?;
    }
    // Otherwise a question was asked above.
    if let ([subject], [], false) = (&subjects[..], &copies[..], yes) {
        super::seats_at_stake::warn(call, connection, subject, None).await;
    }
    operator.remove_machines(&subjects).await.map_err(failed)?;
    show_machines(call, "removed", &machines)
}

fn is_meant(which: &str, name: &str, subject: &str) -> bool {
    let (credential, group) =
        (policy::subject(which), subject.rsplit_once('/').map(|parts| parts.0));
    name.eq_ignore_ascii_case(which) || subject == credential || group == Some(&credential)
}

async fn allow(call: &Call, connection: &Connection, which: &str) -> Result<(), Failure> {
    let (operator, failed) = (connection.operator(), |error| connection.failed(&error));
    let mut removed = operator.admission().await.map_err(failed)?.removed;
    removed.retain(|it| is_meant(which, &it.name, &it.subject));
    if removed.is_empty() {
        let message = format!("no removed machine is named {which:?}");
        return Err(Failure::refused("UNKNOWN_TOKEN", message).next("see `trine machine refused`"));
    }
    let ids: Vec<_> = removed.iter().map(|it| it.id.clone()).collect();
    operator.allow_machines(&ids).await.map_err(failed)?;
    call.console.result(
        &json!({"machines": Value::from_iter(removed.iter().map(removed_json))}),
        |page| {
            page.table(
                &["may join again", "removed", "former credential"],
                removed.iter().map(removed_row),
            )
        },
    )
}

fn removed_json(it: &v2::RemovedMachine) -> Value {
    json!({"name": it.name, "removed": date(it.removed_ms), "subject": it.subject})
}

fn removed_row(it: &v2::RemovedMachine) -> Vec<String> {
    vec![it.name.clone(), date(it.removed_ms), it.subject.clone()]
}

fn show_refused(
    call: &Call,
    v2::Admission { refused, removed, .. }: &v2::Admission,
) -> Result<(), Failure> {
    let fields = |it: &v2::RefusedJoin| {
        json!({
            "time": date(it.at_ms), "machine": it.machine, "user": it.user, "address": it.address,
            "code": it.code, "cause": it.cause,
        })
    };
    let row = |it: &v2::RefusedJoin| {
        vec![
            it.machine.clone(),
            date(it.at_ms),
            it.address.clone(),
            it.code.clone(),
            it.cause.clone(),
        ]
    };
    let result = json!({
        "refused": Value::from_iter(refused.iter().map(fields)),
        "removed": Value::from_iter(removed.iter().map(removed_json)),
    });
    call.console.result(&result, |page| {
        match &refused[..] {
            [] => page.line("The leader has refused no join since it started."),
            _ => page.table(&["refused", "time", "from", "code", "cause"], refused.iter().map(row)),
        }
        if !removed.is_empty() {
            page.line("");
            page.table(
                &["may not join", "removed", "former credential"],
                removed.iter().map(removed_row),
            );
        }
    })
}

fn date(millis: i64) -> String {
    show_date(WallTime(millis - millis % 1_000))
}

fn code_json(v2::JoinCode { name, expires_ms, uses, used, subnets }: &v2::JoinCode) -> Value {
    json!({"name": name, "expires": date(*expires_ms), "uses": uses, "used": used, "subnets": subnets})
}

fn show_codes(call: &Call, title: &str, codes: &[v2::JoinCode]) -> Result<(), Failure> {
    let row = |it: &v2::JoinCode| {
        vec![
            it.name.clone(),
            format!("{} of {}", it.used, it.uses),
            date(it.expires_ms),
            it.subnets.join(", "),
        ]
    };
    call.console.result(&json!({"codes": Value::from_iter(codes.iter().map(code_json))}), |page| {
        match codes {
            [] => page.line("No join code can be used. `trine machine invite` makes one."),
            _ => page.table(&[title, "used", "ends", "subnets"], codes.iter().map(row)),
        }
    })
}

fn show_machines(call: &Call, title: &str, machines: &[v2::Machine]) -> Result<(), Failure> {
    let fields = |it: &v2::Machine| {
        json!({
            "subject": it.subject, "name": it.name, "user": Some(&it.user).filter(|it| !it.is_empty()),
            "address": it.address, "joined": date(it.joined_ms), "used": date(it.used_ms),
            "expires": date(it.expires_ms),
        })
    };
    let row = |it: &v2::Machine| {
        let user = if it.user.is_empty() { "(all)" } else { &it.user };
        vec![
            it.name.clone(),
            user.to_owned(),
            it.address.clone(),
            date(it.used_ms),
            it.subject.clone(),
        ]
    };
    call.console.result(
        &json!({"machines": Value::from_iter(machines.iter().map(fields))}),
        |page| match machines {
            [] => page.line("No machine was found. `trine machine invite` makes a join code."),
            _ => page.table(
                &[title, "user", "joined from", "last used", "credential"],
                machines.iter().map(row),
            ),
        },
    )
}
