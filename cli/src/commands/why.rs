//! `trine why`: what each source of seats would answer to a start.

use admin::connection;
use admin::terminal::{Page, Tone};
use clap::Args;
use common::detail::Detail;
use common::exit::Exit;
use common::failure::Failure;
use launcher::checkout::Product;
use launcher::connect::connect;
use launcher::request::Wish;
use serde::Serialize;
use trine_client::Item;
use wire::v2::SourceAnswer;

use super::Call;

/// Explain why a program gets no seat
///
/// Searches as a start does, for as long, but takes no seat. Lists the sources in the order of
/// their use, with the setting that names each, its answer and the remedy. Needs only an
/// application's credentials, and takes the request options of `trine run`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine why cad-pro
  trine why cad-pro@3.1 solver:8 --vendor-root vendor.root
  trine --json why cad-pro | jq '.sources[] | select(.reason)'

The exit code is 0 if the start would succeed, 4 if an outage would stop it, and otherwise 3.")]
pub struct Why {
    #[command(flatten)]
    wish: Wish,
}

/// `trine why --json`
#[derive(Debug, Serialize)]
struct Explanation {
    would_start: bool,
    /// The error of the start.
    reason: Option<String>,
    code: Option<String>,
    message: Option<String>,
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
        let item = |product: &Product| {
            let (count, version, features) = self.wish.needs(product);
            Item::new(&product.name).count(count).version(version).features(features)
        };
        let runtime = connection::runtime()?;
        let checked = runtime.block_on(async {
            let connection = connect(call, pinned, products, alternatives).await?;
            let request = self.wish.request_for(&connection.client, &products[0]);
            let request = alternatives.iter().map(item).fold(request, trine_client::Acquire::or);
            let request = request.and_all(products[1..].iter().map(item));
            let checked = request.check().await.map_err(Failure::usage)?;
            let failure = checked.result.err().map(|error| connection.not_acquired(&error));
            Ok::<_, Failure>((failure, checked.answers))
        });
        // A name lookup may be stuck.
        runtime.shutdown_background();
        let (failure, answers) = checked?;
        let exit = match &failure {
            None => Exit::Done,
            Some(failure) if failure.exit() == Exit::Unreachable => Exit::Unreachable,
            Some(_) => Exit::Refused,
        };
        let source = |(product, answer): (String, _)| {
            let mut typed = products.iter().chain(alternatives).map(|it| &it.name);
            Source::of(
                typed.find(|it| it.eq_ignore_ascii_case(&product)).unwrap_or(&product),
                answer,
            )
        };
        let explanation = Explanation {
            would_start: failure.is_none(),
            reason: failure.as_ref().map(|it| it.reason().to_owned()),
            code: failure.as_ref().map(|it| it.code().to_owned()),
            message: failure.as_ref().map(|it| it.message().to_owned()),
            sources: answers.into_iter().map(source).collect(),
        };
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
}

fn remedy(kind: &str, product: &str, refusal: &Failure) -> String {
    let remedy = match (kind, refusal.reason()) {
        ("borrowed", _) => "`trine borrow` takes a seat along for offline use",
        ("server", "NO_SEAT_FREE") => {
            return format!(
                "wait with --wait 5m; `trine products {product} --holders` shows who has the seats"
            );
        }
        ("server", _) if refusal.has(Detail::BehindAgent) => {
            "the agent runs; check its settings and the network to its server"
        }
        ("server", "UNREACHABLE" | "NO_ANSWER" | "CONNECTION_LOST") => {
            "check the address, the network, and that the server or agent runs"
        }
        ("server", _) => "show this output to the license administrator",
        _ => "see `trine local status`",
    };
    let specific = admin::hints::command(refusal);
    specific.filter(|_| kind != "borrowed").unwrap_or_else(|| remedy.to_owned())
}

impl Explanation {
    fn show(&self, page: &mut Page) {
        let verdict = match self.would_start {
            true => page.tone(Tone::Good, "A start would succeed."),
            false => page.tone(Tone::Bad, "A start would fail."),
        };
        page.line(verdict);
        if let (Some(code), Some(message)) = (&self.code, &self.message) {
            page.line(format_args!("{code}: {message}"));
        }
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
