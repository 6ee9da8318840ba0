//! `trine why`: what each source of seats would answer to a start.

use admin::connection;
use admin::terminal::{Page, Tone};
use clap::Args;
use common::exit::Exit;
use common::failure::Failure;
use serde::Serialize;
use trine_client::retry::BEHIND_AGENT;
use wire::v2::SourceAnswer;

use super::Call;
use super::acquire::Wish;
use super::checkout::Product;
use super::run::connect::connect;

/// The reasons of a server that did not decide.
const SILENT: [&str; 4] = ["UNREACHABLE", "NO_ANSWER", "CONNECTION_LOST", "NO_QUORUM"];

/// Explain why a program gets no seat
///
/// Asks each source of seats what it would answer, and takes no seat. Lists the sources in the
/// order of their use, with the setting that names each, its answer and the remedy. Needs only
/// an application's credentials, and takes the request options of `trine run`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine why cad-pro
  trine why cad-pro@3.1 solver:8 --vendor-root vendor.root
  trine --json why cad-pro | jq '.sources[] | select(.reason)'

The exit code is 0 if the start would succeed, 4 if no server answers, and otherwise 3.")]
pub struct Why {
    #[command(flatten)]
    wish: Wish,
}

/// `trine why --json`
#[derive(Debug, Serialize)]
struct Explanation {
    would_start: bool,
    sources: Vec<Source>,
}

#[derive(Debug, Serialize)]
struct Source {
    product: String,
    /// `node-locked`, `borrowed` or `server`.
    kind: String,
    name: String,
    configured: String,
    would_grant: bool,
    reason: Option<String>,
    code: Option<String>,
    message: Option<String>,
    next: Option<String>,
}

impl Why {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        let Wish { pinned, products, alternatives, .. } = &self.wish;
        let sources = connection::runtime()?.block_on(async {
            let client = connect(call, pinned, products, alternatives).await?.client;
            let mut sources = Vec::new();
            for product in products.iter().chain(alternatives) {
                let answers = self.wish.request_for(&client, product).check().await;
                let answers = answers.map_err(Failure::usage)?.into_iter();
                sources.extend(answers.map(|answer| Source::of(&product.name, answer)));
            }
            Ok::<_, Failure>(sources)
        })?;
        let is_granted = |it: &Product| {
            sources.iter().any(|source| source.product == it.name && source.would_grant)
        };
        let would_start = products.iter().all(is_granted) || alternatives.iter().any(is_granted);
        let mut servers = sources.iter().filter(|source| source.kind == "server").peekable();
        let exit = match () {
            () if would_start => Exit::Done,
            () if servers.peek().is_some() && servers.all(Source::is_silent) => Exit::Unreachable,
            () => Exit::Refused,
        };
        let explanation = Explanation { would_start, sources };
        call.console.result(&explanation, |page| explanation.show(page))?;
        Ok(exit)
    }
}

impl Source {
    fn of(product: &str, answer: SourceAnswer) -> Self {
        let SourceAnswer { kind, name, configured, reason, message, .. } = answer;
        let refusal = (!reason.is_empty()).then(|| Failure::refused(&reason, message));
        Self {
            product: product.to_owned(),
            would_grant: refusal.is_none(),
            reason: refusal.as_ref().map(|it| it.reason().to_owned()),
            code: refusal.as_ref().map(|it| it.code().to_owned()),
            message: refusal.as_ref().map(|it| it.message().to_owned()),
            next: refusal.map(|it| remedy(&kind, product, &it)),
            kind,
            name,
            configured,
        }
    }

    fn is_silent(&self) -> bool {
        self.reason.as_deref().is_some_and(|reason| SILENT.contains(&reason))
    }
}

fn remedy(kind: &str, product: &str, refusal: &Failure) -> String {
    let remedy = match (kind, refusal.reason()) {
        ("borrowed", _) => "`trine borrow` takes a seat along for offline use",
        ("server", "NO_SEAT_FREE") => {
            return format!(
                "wait with --wait 5m; `trine products {product} --holders` shows who has the seats"
            );
        }
        ("server", _) if refusal.message().starts_with(BEHIND_AGENT) => {
            "the agent runs; check its settings and the network to its server"
        }
        ("server", "UNREACHABLE" | "NO_ANSWER" | "CONNECTION_LOST") => {
            "check the address, the network, and that the server or agent runs"
        }
        ("server", _) => "show this output to the license administrator",
        _ => "see `trine local status`",
    };
    let specific = admin::hints::command(refusal.code(), refusal.message());
    specific.filter(|_| kind != "borrowed").unwrap_or_else(|| remedy.to_owned())
}

impl Explanation {
    fn show(&self, page: &mut Page) {
        let verdict = match self.would_start {
            true => page.tone(Tone::Good, "A start would succeed."),
            false => page.tone(Tone::Bad, "A start would fail."),
        };
        page.line(verdict);
        for source in &self.sources {
            let answer = match (&source.code, &source.message) {
                (Some(code), Some(message)) => format!("{code}: {message}"),
                _ => "would grant it".to_owned(),
            };
            let mut facts = vec![
                ("product", source.product.clone()),
                ("source", format!("{}, {}", source.kind, source.name)),
                ("set by", source.configured.clone()),
                ("answer", answer),
            ];
            facts.extend(source.next.clone().map(|next| ("next", next)));
            page.line("");
            page.facts(&facts);
        }
    }
}
